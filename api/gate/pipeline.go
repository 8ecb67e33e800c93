package gate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Run describes the pipeline (job definition) that a user or workload runs, and the secrets that
// the pipeline gives access to. It is used to authorize real calls, and by the Explain RPC, which
// simulates authorization.
type Run struct {
	Pipeline fsm.Pipeline
	// VAULT/NAME; empty if the principal has no pipeline, or requested a pipeline that it may not
	// run
	Name  string
	Group string // "group/NAME" if the user runs the pipeline as a member of that group

	who   name.Principal
	named string // pipeline that the principal requested, if any
	// the pipeline's references (such as hizo://ml/db#password), keyed by the part before '#'
	refs map[string][]string
}

// CallerRun returns the pipeline that the caller runs. For a workload, the identity determines the
// pipeline. A user must name the pipeline in the request, and needs permission to run it. If the
// pipeline or the permission changes before the Raft command is applied, the gate retries the call.
func (a *Attempt) CallerRun() (*Run, error) {
	run, err := a.runOf(a.Caller, a.named)
	if a.run = run; run != nil {
		a.runGroup = run.Group
	}
	return run, err
}

func (a *Attempt) runOf(caller *Caller, named string) (*Run, error) {
	who := caller.Principal
	var n name.PipelineName
	var err error
	if named != "" {
		if n, err = name.ParsePipeline(named); err != nil {
			return nil, err
		}
	}
	var p fsm.Pipeline
	var runs bool
	var grantee string
	switch {
	case who.Kind == name.KindWorkload:
		p, runs, err = a.pipelineOfWorkload(who.String())
	case who.Kind == name.KindUser && named != "":
		if grantee, err = a.runsAs(caller, n); grantee != "" {
			p, runs, err = a.FindPipeline(n)
		}
	}
	run := &Run{who: who, named: named}
	if err != nil || !runs || named != "" && named != p.Vault+"/"+p.Name {
		return run, err
	}
	if grantee != caller.Name {
		run.Group = grantee
	}
	run.Pipeline, run.Name, run.refs = p, p.Vault+"/"+p.Name, map[string][]string{}
	for _, v := range p.Variables {
		for _, ref := range name.References(v.Reference) {
			where, _, _ := strings.Cut(ref, "#")
			run.refs[where] = append(run.refs[where], ref)
		}
	}
	return run, nil
}

// MayRun reports whether the caller is a user who is allowed to run a pipeline.
func (a *Attempt) MayRun(n name.PipelineName) (bool, error) {
	grantee, err := a.runsAs(a.Caller, n)
	if grantee != a.Caller.Name {
		a.runGroup = grantee
	}
	return grantee != "", err
}

// runsAs checks whether the user `who` may run pipeline n. It returns the principal that holds the
// permission, which is the user or one of the user's groups. It returns "" if neither holds it.
func (a *Attempt) runsAs(who *Caller, n name.PipelineName) (string, error) {
	if len(who.Groups) > 0 {
		a.dependOnGrants(n.Vault)
	}
	for grantee := range who.Grantees() {
		object := fsm.ObjPipelineUser(n.Vault, n.Name, grantee)
		stored, ok := a.Store.PipelineUser(n.Vault, n.Name, grantee)
		if grantee == who.Name {
			a.DependOnIndex(object, stored.Changed)
		}
		if !ok {
			continue
		}
		// Verify the MAC against the requested names rather than the stored ones. Otherwise an
		// attacker with disk access could gain access by copying the valid record of another user
		// or pipeline to this storage key.
		asked := fsm.PipelineUser{Vault: n.Vault, Pipeline: n.Name, Principal: grantee}
		if err := a.VerifyMAC(asked, stored.MAC, object); err != nil {
			return "", err
		}
		return grantee, nil
	}
	return "", nil
}

func (a *Attempt) pipelineOfWorkload(who string) (fsm.Pipeline, bool, error) {
	a.DependOn(fsm.ObjRunner(who))
	p, ok := a.Store.PipelineOf(who)
	if !ok {
		return fsm.Pipeline{}, false, nil
	}
	if err := a.dependOnPipeline(&p); err != nil {
		return fsm.Pipeline{}, false, err
	}
	if !slices.Contains(p.Identities, who) {
		return fsm.Pipeline{}, false,
			fmt.Errorf("the state is damaged: its index names %s/%s as the pipeline of %s, and the pipeline does not name %s; restore this node from another one", p.Vault, p.Name, who, who)
	}
	return p, true, nil
}

// FindPipeline returns the named pipeline and whether it exists. The gate retries the call if the
// pipeline changes before the command is applied.
func (a *Attempt) FindPipeline(n name.PipelineName) (fsm.Pipeline, bool, error) {
	p, ok := a.Store.Pipeline(n.Vault, n.Name)
	if !ok {
		a.DependOnIndex(fsm.ObjPipeline(n.Vault, n.Name), 0)
		return p, false, nil
	}
	return p, true, a.dependOnPipeline(&p)
}

func (a *Attempt) dependOnPipeline(p *fsm.Pipeline) error {
	object := fsm.ObjPipeline(p.Vault, p.Name)
	a.DependOnIndex(object, p.Changed)
	return a.VerifyMAC(p, p.MAC, object)
}

// SetSubjects sets the actions and resources that the attempt must be authorized for. It sets
// Subject.Granted on those that the caller's pipeline gives access to.
func (a *Attempt) SetSubjects(subjects []Subject) error {
	run, err := a.CallerRun()
	if err != nil {
		return err
	}
	a.Subjects = slices.Clone(subjects)
	for i := range a.Subjects {
		run.MarkGranted(&a.Subjects[i])
	}
	return nil
}

// PipelineName returns VAULT/NAME of the pipeline found by CallerRun or SetSubjects, or "".
func (a *Attempt) PipelineName() string {
	if a.run == nil {
		return ""
	}
	return a.run.Name
}

// MarkGranted sets t.Granted if the pipeline gives access to t's resource. Otherwise it sets
// t.Hint, the advice that is shown if the call is denied.
func (run *Run) MarkGranted(t *Subject) {
	if t.Granted = run.grants(t); !t.Granted {
		t.Hint = run.hint(t)
	}
}

// grants reports whether the pipeline allows the access that t describes. If t names a secret but
// no field, it is enough that the pipeline references any field of that secret.
func (run *Run) grants(t *Subject) bool {
	switch t.Action {
	case policy.Open:
		return run.Name != "" && t.Name == run.Name
	case policy.Connect:
		return len(run.refs[name.ConnectScheme+t.Name]) > 0
	case policy.Lease:
		return len(run.refs[name.LeaseScheme+t.Name]) > 0
	case policy.Inject, policy.Watch, policy.Consume:
		refs := run.refs[name.Scheme+t.Name]
		if t.Ref == nil || len(refs) == 0 {
			return len(refs) > 0
		}
		all := *t.Ref
		all.Field = name.AllFields
		return slices.Contains(refs, t.Ref.String()) || slices.Contains(refs, all.String())
	}
	return false
}

// hint returns advice for a caller whose request was denied. The advice reveals that a pipeline
// exists only to a caller who runs that pipeline.
func (run *Run) hint(t *Subject) string {
	person := run.who.Kind == name.KindUser
	switch {
	case !slices.Contains([]policy.Action{policy.Inject, policy.Open, policy.Lease, policy.Connect, policy.Consume},
		t.Action) && (t.Action != policy.Watch || run.named == ""):
		return ""
	case run.Name != "" && t.Ref != nil:
		variable := "NAME="
		if t.Ref.Field == name.AllFields {
			variable = ""
		}
		return fmt.Sprintf("the pipeline %s does not have this reference: check its spelling, or ask a SecurityEngineer for `hizo pipeline env set %[1]s '%s%s'`", run.Name, variable, t.Ref)
	case run.Name != "":
		return fmt.Sprintf("the pipeline %s has no reference to it: ask a SecurityEngineer for `hizo pipeline env set`",
			run.Name)
	case person && run.named == "":
		return fmt.Sprintf("a user receives values only as a pipeline: pass --pipeline VAULT/NAME, which a SecurityEngineer allows with `hizo pipeline allow VAULT/NAME %s`", run.who)
	case person:
		return fmt.Sprintf("this user is not allowed to run the pipeline %s: ask a SecurityEngineer for `hizo pipeline allow %[1]s %s`", run.named, run.who)
	case run.named != "":
		return fmt.Sprintf("this workload does not run a pipeline %s: ask a SecurityEngineer for `hizo pipeline allow %[1]s %s`", run.named, run.who)
	case t.Action == policy.Open:
		return fmt.Sprintf("%s runs no pipeline: ask a SecurityEngineer for `hizo pipeline allow %s/NAME %[1]s`",
			run.who, run.who.Vault())
	}
	return ""
}

// asPipeline is the prefix of an audit record's detail text when a user calls on behalf of a
// pipeline. Do not change the text: existing audit logs contain it.
const asPipeline = "as pipeline "

// withAuthority prefixes the detail text of an audit record with the source of a user's access: "as
// pipeline VAULT/NAME via group/NAME: DETAIL". The pipeline is the one that the user asked to run.
// An allowed action names it only if the user may run it. The group is the one whose permission the
// user relied on. Either part can be absent.
func (a *Attempt) withAuthority(t *Subject, allowed bool, detail string) string {
	var prefix string
	if a.run != nil && a.run.named != "" && a.run.who.Kind == name.KindUser && (!allowed || a.run.Name != "") {
		prefix = asPipeline + a.run.named
	}
	if group := a.groupFor(t); group != "" {
		prefix = strings.TrimLeft(prefix+" "+viaGroup(group), " ")
	}
	if prefix == "" || detail == "" {
		return prefix + detail
	}
	return prefix + ": " + detail
}

// PipelineFromDetail extracts the pipeline name that withAuthority added to the detail text of an
// audit record. It returns "" if there is none.
func PipelineFromDetail(detail string) string {
	rest, ok := strings.CutPrefix(detail, asPipeline)
	if !ok {
		return ""
	}
	return rest[:strings.IndexAny(rest+":", ":; ")]
}
