package gate

import (
	"context"
	"path"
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

// creates lists the actions that name a new object. The name is recorded unless the call is rejected.
var creates = []policy.Action{
	policy.VaultCreate, policy.UserCreate, policy.PolicyPut, policy.IssuerPut, policy.SinkPut, policy.SinkTry,
	policy.ClusterJoinToken,
}

// configures lists the actions whose detail text quotes free-form settings, such as a host. The
// detail is recorded unless the call is rejected.
var configures = []policy.Action{policy.IssuerPut, policy.RotationSet, policy.LeaseRolePut}

func knowsVault(store *fsm.Store, vault string) bool {
	return store.Index(fsm.ObjVault(vault)) != 0 || store.IsVaultDeleted(vault)
}

// auditName returns the name under which a subject is recorded, and whether all that it names exists.
func auditName(store *fsm.Store, t *Subject) (recorded string, known bool) {
	// These names come from a stored pipeline, or from a stored change of a sink.
	if t.Granted || t.Action == policy.SinkConfirm || t.Action == policy.SinkCancel {
		return t.Name, true
	}
	vault := t.Resource.Vault()
	known = vault == "" || knowsVault(store, vault)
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
		exists = knowsVault(store, first)
	case "vault": // its key
		exists = knowsVault(store, rest)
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
		if t := &a.Subjects[i]; !slices.Contains(creates, t.Action) {
			a.maskUnknown(t)
		}
	}
}

// maskRejected adds to a.masked what only an accepted call may record. A rule that denies a caller
// who has the permission objects to the settings, so its record keeps them if keepSettings is set.
func (a *Attempt) maskRejected(keepSettings bool) {
	if a.signed != nil {
		a.signed.claims = nil // the signed statement quotes the request's names
	}
	for i := range a.Subjects {
		t := &a.Subjects[i]
		if slices.Contains(creates, t.Action) {
			a.maskUnknown(t)
		}
		if _, masked := a.masked[t]; !masked && !keepSettings && slices.Contains(configures, t.Action) {
			a.mask(t, t.Name, "")
		}
	}
}

func (a *Attempt) maskUnknown(t *Subject) {
	if recorded, known := auditName(a.Store, t); !known {
		a.mask(t, recorded, "") // the detail may repeat the unknown name
		return
	}
	detail := t.Detail
	for _, object := range t.About {
		vault, isVault := strings.CutPrefix(object, fsm.ObjVault(""))
		if a.Store.Index(object) != 0 || isVault && a.Store.IsVaultDeleted(vault) {
			continue
		}
		unknown := path.Base(object)
		if i := strings.LastIndex(detail, unknown); i >= 0 {
			detail = detail[:i] + unknownName + detail[i+len(unknown):]
		}
		a.mask(t, t.Name, detail)
	}
}

func (a *Attempt) mask(t *Subject, recorded, detail string) {
	if a.masked == nil {
		a.masked = map[*Subject]maskedSubject{}
	}
	a.masked[t] = maskedSubject{recorded, detail}
}

// AuditCreated repeats a long-running call if a name that it recorded as unknown has been created
// since, so that the audit log names it. Call it after reading the state, and before sending
// anything. It returns the result to use from now on.
func (g *Gate) AuditCreated(ctx context.Context, res *Result, c *Call) (*Result, error) {
	for t := range res.masked {
		if _, known := auditName(res.Store, t); known {
			return g.Do(ctx, c)
		}
	}
	return res, nil
}

// subjectNames returns some of the call's names, as examples for a count of rejected calls.
func (a *Attempt) subjectNames() []string {
	list := make([]string, min(len(a.Subjects), maxExamples))
	for i := range list {
		list[i], _ = auditName(a.Store, &a.Subjects[i])
	}
	return list
}

// KnownName returns the name of a principal or a sink, such as user/alice, for an audit record.
func (g *Gate) KnownName(full string) string {
	recorded, _ := auditName(g.node.Store(), &Subject{Name: full})
	return recorded
}
