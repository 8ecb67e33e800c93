package fsm

import (
	"strings"
	"time"
)

// Apply counts accesses and denials by vault and hour, so that charts need not read the audit log.
// The counts of an entry are added up in memory, and cost one write for each of its vaults. No
// decision depends on them.

// ActivityHours is the number of hours for which counts are kept, including the current one.
const ActivityHours = 24

// DetailCompared is the detail of a record with the action "reveal" whose values were only compared.
const DetailCompared = "compared only: no value is shown"

// ActivityCounts counts audit records. A record weighs as much as its Count.
type ActivityCounts struct {
	Accesses uint64 // releases of the vault's secrets, encrypted variables, leases and upstreams
	Reveals  uint64 // those of the accesses that showed a value to a person
	Denials  uint64 // see vaultOfDenial
}

// Add adds the counts in `more` to c.
func (c *ActivityCounts) Add(more ActivityCounts) {
	c.Accesses, c.Reveals, c.Denials = c.Accesses+more.Accesses, c.Reveals+more.Reveals, c.Denials+more.Denials
}

// Activity holds the hourly counts of a vault.
type Activity struct {
	Hour   int64                         // hours since the Unix epoch
	Counts [ActivityHours]ActivityCounts // Counts[i] belongs to the hour Hour-i
	HasRun bool                          // whether any access, however old, was by a job
}

func objActivity(vault string) string { return "activity/" + vault }

// Activity returns the counts of the hours up to the one that contains the time `now`. The vault ""
// has the denials that count in no vault.
func (s *Store) Activity(vault string, now int64) Activity {
	a, _ := read[Activity](s, objActivity(vault))
	return a.at(now)
}

// at shifts the counts to the hour that contains `now`. That hour can be earlier than a.Hour,
// because cluster time can be set back.
func (a *Activity) at(now int64) Activity {
	out := Activity{Hour: now / millis(time.Hour), HasRun: a.HasRun}
	for i := range out.Counts {
		if from := int64(i) + a.Hour - out.Hour; from >= 0 && from < ActivityHours {
			out.Counts[i] = a.Counts[from]
		}
	}
	return out
}

// countActivity counts the audit records of the current command.
func (t *tx) countActivity(out *outcome) {
	released := false
	switch t.cmd.Body.(type) {
	case *ReadVersions, *Injection, *Delivery, *Start, *LeaseActivate:
		released = out.Code == CodeOK
	}
	for i := range t.cmd.Audits {
		a := &t.cmd.Audits[i]
		n := uint64(max(a.Count, 1))
		switch {
		case a.Decision == Denied:
			t.activityOf(t.vaultOfDenial(a)).Denials += n
		case !released:
		case a.Action == "inject", a.Action == "open", a.Action == "lease", a.Action == "connect":
			t.activityOf(firstSegment(a.Resource)).Accesses += n
		case a.Action == "reveal" && !strings.HasPrefix(a.Detail, DetailCompared):
			t.activityOf(firstSegment(a.Resource)).Add(ActivityCounts{Accesses: n, Reveals: n})
		}
	}
}

// vaultOfDenial returns the vault in which a denial counts: a workload's own vault, or the
// resource's vault if the user has a role in it. Otherwise it returns "", so that one team cannot
// affect what another team sees.
func (t *tx) vaultOfDenial(a *Audit) string {
	if vault := VaultOfWorkload(t.cmd.Principal); vault != "" {
		return vault
	}
	if vault := firstSegment(a.Resource); t.load(prefixVaultRoles+vault+"/"+t.cmd.Principal, false) != nil {
		return vault
	}
	return ""
}

func (t *tx) activityOf(vault string) *ActivityCounts {
	c := t.activity[vault]
	if c == nil {
		if t.activity == nil {
			t.activity = map[string]*ActivityCounts{}
		}
		c = &ActivityCounts{}
		t.activity[vault] = c
	}
	return c
}

// writeActivity stores the counts of the entry. Their order does not matter, because commit sorts
// the writes.
func (t *tx) writeActivity() {
	for vault, counts := range t.activity {
		if vault != "" && t.lookup(ObjVault(vault)) == nil {
			continue
		}
		name := objActivity(vault)
		a := new(valueOf[Activity](t, name)).at(t.time)
		a.Counts[0].Add(*counts)
		a.HasRun = a.HasRun || counts.Accesses > counts.Reveals
		t.put(name, &a)
		t.accept()
	}
}

// checkActivity checks that counts are stored only for vaults that exist.
func (v *verifier) checkActivity() {
	for name := range v.objects {
		if vault, ok := strings.CutPrefix(name, objActivity("")); ok && vault != "" && v.objects[ObjVault(vault)] == nil {
			v.reportf("%q belongs to no vault", name)
		}
	}
}
