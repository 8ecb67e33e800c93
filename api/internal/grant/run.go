package grant

import (
	"iter"
	"slices"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// References returns all references that occur in a pipeline's variables.
func References(p *fsm.Pipeline) (list []string) {
	for _, v := range p.Variables {
		list = append(list, name.References(v.Reference)...)
	}
	return list
}

// Runners returns the workloads and users that may run a pipeline.
func Runners(store *fsm.Store, p *fsm.Pipeline) []string {
	runners := slices.Clone(p.Identities)
	for _, u := range store.PipelineUsers(p.Vault, p.Name) {
		runners = append(runners, u.Principal)
	}
	return runners
}

// ReleaseBody returns the cheapest Raft command that can authorize sending the values in d to a
// client. The most expensive command, fsm.Delivery, also tracks who received each value. It is
// needed only if a secret has a rotation or d.Lifetime is set.
func ReleaseBody(store *fsm.Store, d fsm.Delivery) fsm.Body {
	rotates := func(r fsm.Ref) bool { return store.Index(fsm.ObjRotation(r.Vault, r.Path)) != 0 }
	switch {
	case d.Lifetime > 0, slices.ContainsFunc(d.Injection.Refs, rotates):
		return new(d)
	case len(d.Injection.EncryptedVariables) > 0, d.Injection.Scan:
		return new(d.Injection)
	}
	return &fsm.ReadVersions{Refs: d.Injection.Refs}
}

// Reference is one value to inject, either for a pipeline variable or for a reference in the
// request.
type Reference struct {
	name.Reference
	Variable string
	// Part is true if the reference occurs inside a template. The response lists the values of such
	// references last.
	Part bool
}

// StoredRef returns the secret version that the reference reads.
func (r Reference) StoredRef() fsm.Ref {
	return fsm.Ref{Vault: r.Vault, Path: r.Path, Version: uint32(r.Version)}
}

// OnOwnPipeline returns the authorization subject for the action "open" (decrypting encrypted
// variables) on the pipeline that the caller runs.
func OnOwnPipeline(a *gate.Attempt, run *gate.Run, detail string) gate.Subject {
	if run.Name == "" {
		t := gate.OnIdentity(policy.Open, a.Caller.Principal)
		t.Detail = detail
		run.MarkGranted(&t)
		return t
	}
	return gate.Subject{
		Action: policy.Open, Resource: policy.Pipeline(run.Pipeline.Vault, run.Pipeline.Name), Name: run.Name,
		Detail: detail, Granted: true,
	}
}

// SecretReferences returns a pipeline's references to secrets. It omits references to leases and
// upstreams.
func SecretReferences(run *gate.Run) (refs []name.Reference) {
	for _, text := range References(&run.Pipeline) {
		if ref, err := name.ParseGrant(text); err == nil {
			refs = append(refs, ref)
		}
	}
	return refs
}

// RunnablePipelines returns the pipelines that the caller, or one of its groups, is allowed to run.
// A non-empty `vault` limits the result to that vault.
func RunnablePipelines(a *gate.Attempt, vault string) (list []string) {
	for grantee := range a.Caller.Grantees() {
		list = append(list, a.Store.PipelinesRunBy(grantee)...)
	}
	return slices.DeleteFunc(list, func(p string) bool { return vault != "" && name.VaultOf(p) != vault })
}

// VisiblePipelines yields the pipelines that the caller's roles allow it to list, and the pipelines
// that it may run. The `vault` and `after` arguments are as in fsm.Store.PipelinesAfter.
func VisiblePipelines(a *gate.Attempt, vault, after string) (iter.Seq2[string, fsm.Pipeline], error) {
	byRole, err := a.Vaults(policy.PipelineList)
	if err != nil || byRole.Has(vault) {
		return a.Store.PipelinesAfter(vault, after), err
	}
	runnable, vaults := RunnablePipelines(a, vault), byRole
	if vault != "" {
		vaults = nil
	}
	for _, p := range runnable {
		vaults = vaults.With(name.VaultOf(p))
	}
	return func(yield func(string, fsm.Pipeline) bool) {
		for n, p := range gate.InVaults(vaults, after, a.Store.PipelinesAfter) {
			if (byRole.Has(p.Vault) || slices.Contains(runnable, n)) && !yield(n, p) {
				return
			}
		}
	}, nil
}

// HasValue reports whether a secret has a current version that is neither deleted nor destroyed.
func HasValue(store *fsm.Store, vault, path string) bool {
	v, _ := store.Version(fsm.Ref{Vault: vault, Path: path})
	return v.Stage == fsm.StageCurrent && v.Deleted == 0
}

// WhyNoLease returns why a lease role cannot issue a lease now, or "". It does not contact the
// role's server. Vaults that the role is shared with see the text, so it names no secret.
func WhyNoLease(store *fsm.Store, vault, role string) string {
	what := "lease role " + vault + "/" + role
	r, ok := store.LeaseRole(vault, role)
	switch _, leases, _ := store.LeaseTerms(r.Revision); {
	case !ok:
		return what + " not found: ask a SecurityEngineer for `hizo lease role put`"
	case !HasValue(store, vault, r.AdminPath):
		return "the admin secret of " + what + " is missing or deleted: ask a SecurityEngineer to store it"
	case leases >= r.Limit:
		return what + " has reached its limit of leases: wait for runs to end, or ask a SecurityEngineer to raise it"
	}
	return ""
}
