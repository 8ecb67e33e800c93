package settings

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

// Step is one call that changes the cluster.
type Step struct {
	Text string
	Run  func(context.Context) error
}

func add[Request, Response any](
	p *Plan, text string, call func(context.Context, Request, ...grpc.CallOption) (Response, error), req Request,
) {
	p.Steps = append(p.Steps, Step{text, func(ctx context.Context) error { return errorOf(call(ctx, req)) }})
}

// order computes the steps, such that no state between them gives access that neither the old nor the new
// state gives. They have two phases: the first only takes access away, and leads to an interim state that
// the old and the new one have in common. The second leads from there to the new state.
//
// Every state on the way is a valid start for another plan, so a second run finishes an interrupted one.
func (p *Plan) order() {
	old, next := p.have, p.next
	policies := restrict(old.Policies, next.Policies, interimPolicy, p.writePolicy)
	for _, n := range p.written["workloads"] { // a new workload has no login yet, and no update enables one
		p.writeWorkload(n, old.Workloads[n], next.Workloads[n])
	}
	pipelines := restrict(old.Pipelines, next.Pipelines, p.interimPipeline, p.writePipeline)
	shares := restrict(old.Vaults, next.Vaults, p.interimVault, p.writeVault)
	bindings := restrict(old.Bindings, next.Bindings, interim[Binding](p, "bindings"), p.writeBinding)
	issuers := restrict(old.Issuers, next.Issuers, interim[Issuer](p, "issuers"), p.writeIssuer)
	upstreams := restrict(old.Upstreams, next.Upstreams, interim[Upstream](p, "upstreams"), p.writeUpstream)
	leaseRoles := restrict(old.LeaseRoles, next.LeaseRoles, interim[LeaseRole](p, "lease-roles"), p.writeLeaseRole)
	rotations := restrict(old.Rotations, next.Rotations, interim[Rotation](p, "rotations"), p.writeRotation)
	secrets := restrict(old.Secrets, next.Secrets, interim[Secret](p, "secrets"), p.writeSecret)

	for _, finish := range []func(){
		secrets, leaseRoles, upstreams, issuers, bindings, shares, pipelines, rotations, policies,
	} {
		finish()
	}
}

// restrict adds the steps of the first phase for the changed objects of one kind. It returns a function that
// adds those of the second. For between and write, nil stands for an object that does not exist.
func restrict[T any](
	old, next map[string]*T, between func(n string, old, next *T) *T, write func(n string, old, next *T),
) (finish func()) {
	mid := map[string]*T{}
	for _, n := range union(keys(old), keys(next)) {
		if !reflect.DeepEqual(old[n], next[n]) {
			mid[n] = between(n, old[n], next[n])
		}
	}
	move := func(from, to map[string]*T) {
		for _, n := range keys(mid) {
			if !reflect.DeepEqual(from[n], to[n]) {
				write(n, from[n], to[n])
			}
		}
	}
	move(old, mid)
	return func() { move(mid, next) }
}

// chain holds the kinds through which a job gets access, in the order of the second phase.
var chain = []string{"lease-roles", "upstreams", "issuers", "bindings", "vaults", "pipelines"}

// inPlace reports whether the objects of a kind can keep their old settings until the second phase updates
// them. They cannot if it first writes another part of the chain, which would be half old and half new.
func (p *Plan) inPlace(kind string) bool {
	before := chain[:max(slices.Index(chain, kind), 0)]
	return !slices.ContainsFunc(before, func(other string) bool { return len(p.written[other]) > 0 })
}

// interim returns the interim state for a kind whose objects are written whole: the old object, or none.
func interim[T any](p *Plan, kind string) func(n string, old, next *T) *T {
	return func(n string, old, next *T) *T {
		if old == nil || next == nil {
			return nil
		} else if p.inPlace(kind) {
			return old
		}
		p.recreated = append(p.recreated, id{kind, n}.String())
		p.note("%v is deleted and created again, which interrupts its jobs: to avoid that, apply its change separately",
			id{kind, n})
		return nil
	}
}

// Apply runs the steps in order, calls done after each, and stops at the first error. It changes nothing if
// the cluster has changed since the plan was made. If Missing is not empty, it only creates the vaults, so
// that their secrets can be stored, and returns an error. The audit records have the reason "config HASH".
func (p *Plan) Apply(ctx context.Context, done func(Step)) error {
	now, err := p.read(ctx)
	if err != nil {
		return err
	}
	if !reflect.DeepEqual(now.Config, p.have.Config) {
		return errors.New("the cluster has changed since this plan was made: nothing was applied, try again")
	}
	ctx = metadata.AppendToOutgoingContext(ctx, hizov1.MetaReason, "config "+p.Hash)
	for i, step := range p.Steps {
		if err := step.Run(ctx); err != nil {
			return fmt.Errorf("step %d of %d, %s: %w", i+1, len(p.Steps), step.Text, err)
		}
		done(step)
	}
	if len(p.Missing) > 0 {
		return fmt.Errorf("the other changes need what is listed as missing, such as the %s", p.Missing[0])
	}
	return nil
}
