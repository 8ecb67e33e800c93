package gate

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// People paste secret values where a name is expected, and the audit log can't be changed. So a name
// that matches no vault, user, node, issuer, policy or sink is recorded as unknownName. A name inside
// an existing vault is recorded in full: no pasted value begins with the vault's name, and auditors
// need to see what was tried there. Responses never depend on this, because they must not reveal
// which names exist.
const unknownName = "?"

// keepsNames lists the actions whose names are always recorded.
var keepsNames = []policy.Action{
	// These create the name.
	policy.VaultCreate, policy.UserCreate, policy.PolicyPut, policy.IssuerPut, policy.SinkPut,
	policy.ClusterJoinToken,
	// These name a sink that is about to be created.
	policy.SinkTry, policy.SinkConfirm, policy.SinkCancel,
	// These take references from a job's configuration.
	policy.Inject, policy.Open, policy.Lease, policy.Connect, policy.Consume, policy.Watch,
}

// auditName returns the name under which a subject is recorded, and whether all that it names exists.
func auditName(store *fsm.Store, t *Subject) (recorded string, known bool) {
	if slices.Contains(keepsNames, t.Action) {
		return t.Name, true
	}
	hasVault := func(v string) bool { return store.Index(fsm.ObjVault(v)) != 0 || store.IsVaultDeleted(v) }
	vault := t.Resource.Vault()
	known = vault == "" || hasVault(vault)
	kind, rest, _ := strings.Cut(t.Name, "/")
	if t.Resource.Kind() != "" && vault != "" && kind == vault { // VAULT or VAULT/PATH
		if !known {
			return unknownName, false
		}
		return t.Name, true
	}
	exists := true
	switch first, _, nested := strings.Cut(rest, "/"); kind {
	case "workload", "binding":
		exists = hasVault(first)
	case "vault": // its key
		exists = hasVault(rest)
	case "node":
		exists = store.Index(fsm.ObjMember(rest)) != 0
	case "user", "issuer", "sink":
		exists = store.Index(t.Name) != 0
	case "policy":
		exists = nested || store.Index(t.Name) != 0 // shipped/NAME is not stored
	}
	if !exists {
		return kind + "/" + unknownName, false
	}
	return t.Name, known
}

// maskedSubject is what the audit log records of a Subject that names something unknown.
type maskedSubject struct{ name, detail string }

// findUnknown sets a.masked. It runs once per attempt, so that the audit records and the decision
// to reject the call agree.
func (a *Attempt) findUnknown() {
	a.masked = nil
	for i := range a.Subjects {
		t := &a.Subjects[i]
		recorded, known := auditName(a.Store, t)
		detail := "" // it may repeat the unknown name
		if known {
			if t.About == "" || a.Store.Index(t.About) != 0 {
				continue
			}
			detail = strings.Replace(t.Detail, t.About, t.About[:strings.LastIndex(t.About, "/")+1]+unknownName, 1)
		}
		if a.masked == nil {
			a.masked = map[*Subject]maskedSubject{}
		}
		a.masked[t] = maskedSubject{recorded, detail}
	}
}

// subjectNames returns some of the call's names, as examples for a count of rejected calls.
func (a *Attempt) subjectNames() []string {
	list := make([]string, min(len(a.Subjects), maxExamples))
	for i := range list {
		list[i], _ = auditName(a.Store, &a.Subjects[i])
	}
	return list
}

// KnownPrincipal returns a principal's name for the detail text of an audit record.
func (g *Gate) KnownPrincipal(principal string) string {
	recorded, _ := auditName(g.node.Store(), &Subject{Name: principal})
	return recorded
}
