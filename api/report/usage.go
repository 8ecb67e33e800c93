package report

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// tally sums up audit records by resource, principal and action, so that its size does not depend on
// the number of records.
type tally map[tallyKey]tallyValue

type tallyKey struct{ resource, principal, action string }

type tallyValue struct {
	count       int
	first, last int64 // Unix milliseconds
}

func (t tally) add(r *hizov1.AuditRecord) {
	key, at := tallyKey{r.GetResource(), r.GetPrincipal(), r.GetAction()}, r.GetTimeUnixMs()
	v := t[key]
	t[key] = tallyValue{v.count + int(r.GetCount()), min(cmp.Or(v.first, at), at), max(v.last, at)}
}

// fill adds the tally's rows to a section. It returns the counts by principal, and their sum.
func (t tally) fill(s *Section) (byPrincipal map[string]int, total int) {
	byPrincipal = map[string]int{}
	for _, k := range slices.SortedFunc(maps.Keys(t), func(a, b tallyKey) int {
		return cmp.Or(cmp.Compare(a.resource, b.resource), cmp.Compare(a.principal, b.principal),
			cmp.Compare(a.action, b.action))
	}) {
		v := t[k]
		s.add(k.resource, k.principal, k.action, v.count, formatMilli(v.first), formatMilli(v.last))
		byPrincipal[k.principal] += v.count
		total += v.count
	}
	return byPrincipal, total
}

// usage adds the sections that come from the period's audit records.
func (c *collector) usage() {
	access := c.section("access", "Who did access", "secret principal action count first last",
		"Every release of a value in the period, including those of lease roles, encrypted variables and secrets "+
			"that have since been deleted. A job can keep using a value that it received earlier.")
	reveals := c.section("reveals", "Reveals", "time secret principal address reason detail record",
		"Each time that a person revealed or compared a value in the period, newest first. "+
			"`hizo audit prove RECORD` proves that a record is in the log.")
	denials := c.section("denials", "Denials", "resource principal action count first last",
		"Denied requests in the period for the vault, its secrets, pipelines, lease roles, upstreams, workloads, "+
			"bindings, key and roles. For failed logins, and for floods that were only counted, "+
			"see `hizo audit search`.")
	released, denied := tally{}, tally{}
	visit := func(r *hizov1.AuditRecord) {
		switch {
		case r.GetDecision() == "denied":
			denied.add(r)
		case r.GetDecision() != "allowed" || r.GetOutcome() != "ok":
		case r.GetAction() == "rotation.use" && !strings.HasPrefix(r.GetPrincipal(), "node/"):
			// A person who chooses the admin secret of a rotation does not receive its value.
		default:
			if released.add(r); r.GetAction() == "reveal" {
				reveals.add(formatMilli(r.GetTimeUnixMs()), withVersion(r),
					r.GetPrincipal(), r.GetClientAddress(), r.GetReason(), r.GetDetail(), r.GetSequence())
			}
		}
	}
	gap, err := c.search(&hizov1.SearchRequest{Resource: c.Vault + "/", ReleasesAndDenials: true}, visit)
	if err == nil {
		gap, err = c.search(&hizov1.SearchRequest{Decision: "denied"}, func(r *hizov1.AuditRecord) {
			if !strings.HasPrefix(r.GetResource(), c.Vault+"/") && concernsVault(r, c.Vault) {
				denied.add(r)
			}
		})
	}
	for _, s := range []*Section{access, reveals, denials} {
		if err != nil {
			s.fail(err)
		} else if gap != nil {
			s.gap("Records before %s are beyond retention, and are only in the archive.",
				formatTime(time.UnixMilli(gap.GetFirstUnixMs())))
		}
	}
	if err != nil {
		return
	}
	c.fromLog = []*Section{access, reveals, denials}
	reveals.Summary = atLeast(reveals, display.Plural(len(reveals.Rows), "reveal")+".")
	who, total := denied.fill(denials)
	denials.Summary = atLeast(denials,
		fmt.Sprintf("%s by %s.", display.Plural(total, "denied request"), display.Plural(len(who), "principal")))
	denials.chart = topChart("Denials by principal", who)
	who, total = released.fill(access)
	access.Summary = atLeast(access, fmt.Sprintf("%s to %s.", display.Plural(total, "release"), display.Plural(len(who), "principal")))
	access.chart = topChart("Releases by principal", who)
	if gap == nil { // with a gap, a secret without records may have been used
		c.addUnused(access, released)
	}
}

// withVersion returns a record's resource as NAME@VERSION, or as NAME if the record has no version.
func withVersion(r *hizov1.AuditRecord) string {
	return strings.TrimSuffix(fmt.Sprintf("%s@%d", r.GetResource(), r.GetVersion()), "@0")
}

// roleVault finds the vault in the detail of a role change, such as "role Writer in ml/keys".
var roleVault = lazyregexp.New(`\brole \w+ in ([^/:; ]+)`)

// concernsVault reports whether a record is about the vault itself, or about one of its objects
// whose names do not begin with the vault's name.
func concernsVault(r *hizov1.AuditRecord, vault string) bool {
	if strings.HasPrefix(r.GetAction(), "role.") {
		if m := roleVault().FindStringSubmatch(r.GetDetail()); m != nil && m[1] == vault {
			return true
		}
	}
	resource := r.GetResource()
	return resource == vault || resource == "vault/"+vault || // the latter is the vault's key
		strings.HasPrefix(resource, "workload/"+vault+"/") || strings.HasPrefix(resource, "binding/"+vault+"/")
}

// addUnused adds a row for each secret that nobody received.
func (c *collector) addUnused(s *Section, released tally) {
	used, before := map[string]bool{}, len(s.Rows)
	for k := range released {
		if k.action != "lease" && k.action != "open" { // a lease role or pipeline can have a secret's name
			used[k.resource] = true
		}
	}
	for _, secret := range c.secrets {
		if name := c.Vault + "/" + secret.GetPath(); !used[name] {
			s.add(name, "(nobody)", "", 0)
		}
	}
	s.Summary += fmt.Sprintf(" Not released: %d of %s.", len(s.Rows)-before, display.Plural(len(c.secrets), "secret"))
}

// search visits the period's matching records. All pages together add one audit record. It returns
// a gap if records of the period may have been pruned.
func (c *collector) search(q *hizov1.SearchRequest, visit func(*hizov1.AuditRecord)) (*hizov1.AuditGap, error) {
	// Without --until there is no upper bound, so a slow client clock cannot hide the newest records.
	q.SinceUnixMs, q.UntilUnixMs = c.Since.UnixMilli(), c.req.Until
	for {
		page, err := hizov1.NewAuditServiceClient(c.conn).Search(c.ctx, q)
		if err != nil {
			return nil, err
		}
		for _, r := range page.GetRecords() {
			visit(r)
		}
		if page.GetNextBefore() == 0 {
			return page.GetGap(), nil
		}
		q.Before, q.Continuation = page.GetNextBefore(), page.GetContinuation()
	}
}
