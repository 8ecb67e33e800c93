package gate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// CallerPipeline returns the pipeline that the caller runs, and false if there is none. Which one it is follows from the caller's
// identity and never from the request. The decision then depends on the pipeline.
func (r *Round) CallerPipeline() (fsm.Pipeline, bool, error) {
	who := r.Caller.Name
	if r.Caller.Principal.Kind != name.KindWorkload {
		return fsm.Pipeline{}, false, nil
	}
	r.DependOn(fsm.ObjRunner(who))
	p, ok := r.Store.PipelineOf(who)
	if !ok {
		return fsm.Pipeline{}, false, nil
	}
	if err := r.dependOnPipeline(&p); err != nil {
		return fsm.Pipeline{}, false, err
	}
	if !slices.Contains(p.Identities, who) {
		return fsm.Pipeline{}, false, fmt.Errorf("the state is damaged: its index names %s/%s as the pipeline of %s, and the pipeline does not name %s; restore this node from another one", p.Vault, p.Name, who, who)
	}
	return p, true, nil
}

// FindPipeline returns a pipeline by its name, and false if there is none. The decision then depends on the pipeline.
func (r *Round) FindPipeline(n name.PipelineName) (fsm.Pipeline, bool, error) {
	p, ok := r.Store.Pipeline(n.Vault, n.Name)
	if !ok {
		r.dependOnIndex(fsm.ObjPipeline(n.Vault, n.Name), 0)
		return p, false, nil
	}
	return p, true, r.dependOnPipeline(&p)
}

func (r *Round) dependOnPipeline(p *fsm.Pipeline) error {
	object := fsm.ObjPipeline(p.Vault, p.Name)
	r.dependOnIndex(object, p.Changed)
	return r.VerifyMAC(p, p.MAC, object)
}

// SetSubjects sets the subjects of the round, and marks those that the caller's pipeline grants.
func (r *Round) SetSubjects(subjects []Subject) error {
	p, runs, err := r.CallerPipeline()
	if err != nil {
		return err
	}
	r.Subjects = slices.Clone(subjects)
	for i := range r.Subjects {
		t := &r.Subjects[i]
		t.Granted = runs && grants(&p, t.Action, t.Name)
	}
	return nil
}

// grants reports whether a pipeline grants an action on a resource to the workloads that run it. For the injection of a
// secret one reference to it is enough here; the injection itself checks each reference with its field and version.
func grants(p *fsm.Pipeline, action policy.Action, resource string) bool {
	refers := func(prefix string) bool {
		return slices.ContainsFunc(p.Variables, func(v fsm.PipelineVariable) bool {
			return slices.ContainsFunc(name.References(v.Reference), func(ref string) bool { return strings.HasPrefix(ref, prefix) })
		})
	}
	switch action {
	case policy.Open:
		return resource == p.Vault+"/"+p.Name
	case policy.Lease:
		return refers(name.LeaseScheme + resource + "#")
	case policy.Inject, policy.Watch, policy.Consume:
		return refers(name.Scheme + resource + "#")
	}
	return false
}
