// Package fault defines the faults of a chaos run. A fault is "set" (injected) and later "lifted"
// (removed). The run's seed determines which faults are set, and when. Each fault counts its
// effects, for example dropped packets, because a fault without an effect tests nothing.
package fault

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/disk"
	"github.com/hizo/hizo/chaos/testbed"
)

// Fault is one kind of injected failure.
type Fault struct {
	Name string
	// Needs says what the testbed must have for this fault.
	Needs Need
	// Patient is true if removing the fault blocks until the cluster makes progress. Such faults
	// are removed last and concurrently, so that they do not block each other.
	Patient bool
	// Alone is true if the fault must not overlap with any other fault. The fault is already over
	// when Set returns.
	Alone bool
	// Long is true if the fault takes 10 s or more. Short runs skip such faults.
	Long bool
	// Symptoms says what `hizo status` must report while the fault is active.
	Symptoms Symptoms
	// Set injects the fault. It returns a function that removes the fault, or nil if there is
	// nothing to remove.
	Set func(ctx context.Context, s *Env) (lift Lift, err error)
}

// Lift removes an injected fault. Its context is not canceled when the run stops injecting faults.
type Lift func(ctx context.Context) error

// Need is a set of testbed features that a fault requires.
type Need uint8

// Testbed features that a fault can require.
const (
	Probes Need = 1 << iota // hizod was built with package probe
	Disks                   // the data directories are on simulated disks
	Tokens                  // each node has an HSM token
)

// Env is the environment of one active fault: the cluster, a random source, and the counters of its
// effects.
type Env struct {
	C    *testbed.Cluster
	Rand *rand.Rand

	plan  *Plan
	name  string
	alone bool // whether this is the only active fault, and all earlier ones are repaired

	symptoms Symptoms
	affected map[*testbed.Node]int // nodes that status must name, each with its number of starts so far
}

// CountEffect adds n to the fault's counter for one kind of effect, such as "pages lost".
func (s *Env) CountEffect(n int, what string) {
	if n <= 0 {
		return
	}
	s.plan.mu.Lock()
	defer s.plan.mu.Unlock()
	s.plan.effects[s.name+": "+what] += n
	s.plan.took[s.name] = true
}

// CountSideEffect is like CountEffect, but does not mark the fault as having had an effect.
func (s *Env) CountSideEffect(n int, what string) {
	if n <= 0 {
		return
	}
	s.plan.mu.Lock()
	defer s.plan.mu.Unlock()
	s.plan.effects[s.name+": "+what] += n
}

// reportViolation records a violated guarantee that the fault's own code has detected.
func (s *Env) reportViolation(format string, args ...any) {
	s.plan.mu.Lock()
	defer s.plan.mu.Unlock()
	s.plan.violations = append(s.plan.violations, s.name+": "+fmt.Sprintf(format, args...))
}

// Log writes a line to the run's log.
func (s *Env) Log(format string, args ...any) {
	s.plan.Log("  "+s.name+": "+format, args...)
}

// All returns all faults.
func All() []Fault {
	return slices.Concat(networkFaults(), processFaults(), failpoints(), memberFaults(), diskFaults(), damageFaults(),
		clockFaults(), dosFaults(), slowFaults(), sealFaults(), hostFaults(),
		[]Fault{{Name: "burst", Patient: true, Symptoms: noSymptoms("status shows no rates"), Set: burst}})
}

// Supported returns the faults that are possible in a testbed with these features.
func Supported(faults []Fault, has Need) []Fault {
	return slices.DeleteFunc(slices.Clone(faults), func(f Fault) bool { return f.Needs&^has != 0 })
}

func (s *Env) any() *testbed.Node { return s.C.Nodes[s.Rand.IntN(len(s.C.Nodes))] }

// leader returns the leader, or any node if there is no leader.
func (s *Env) leader(ctx context.Context) *testbed.Node {
	if n := s.C.Leader(ctx); n != nil {
		return n
	}
	return s.any()
}

// follower returns a node that is probably not the leader.
func (s *Env) follower(ctx context.Context) *testbed.Node {
	leader := s.leader(ctx)
	others := slices.DeleteFunc(slices.Clone(s.C.Nodes), func(n *testbed.Node) bool { return n == leader })
	return others[s.Rand.IntN(len(others))]
}

func (s *Env) shuffled() []int {
	list := make([]int, len(s.C.Nodes))
	for i, at := range s.Rand.Perm(len(s.C.Nodes)) {
		list[i] = s.C.Nodes[at].Number
	}
	return list
}

// background runs f in a goroutine. The returned Lift cancels f's context, waits for f, and returns
// f's error.
func background(ctx context.Context, f func(ctx context.Context) error) Lift {
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan error, 1)
	go func() { done <- f(ctx) }()
	return func(context.Context) error {
		stop()
		return <-done
	}
}

// waitFor polls the `done` function until it returns true, the time limit has passed, or ctx is done.
func waitFor(ctx context.Context, limit time.Duration, done func() bool) {
	for end := time.Now().Add(limit); !done() && time.Now().Before(end) && testbed.Sleep(ctx, 50*time.Millisecond); {
	}
}

// awaitEffect waits until the fault has had an effect or the time limit has passed.
func (s *Env) awaitEffect(ctx context.Context, limit time.Duration) {
	waitFor(ctx, limit, func() bool {
		s.plan.mu.Lock()
		defer s.plan.mu.Unlock()
		return s.plan.took[s.name]
	})
}

// between returns a random duration in the given range.
func (s *Env) between(least, most time.Duration) time.Duration {
	return least + time.Duration(s.Rand.Int64N(int64(most-least)))
}

// Plan chooses which faults a run injects, and in which order, from the run's seed.
type Plan struct {
	rng    *rand.Rand
	faults []Fault
	Log    func(format string, args ...any)
	// StartJob starts one job for the "burst" fault. The `host` argument selects the job's source
	// IP address.
	StartJob func(ctx context.Context, host byte) error
	// Status runs `hizo status` with a timeout for its requests.
	Status func(ctx context.Context, timeout time.Duration) (*hizov1.GetOverviewResponse, error)
	// SealOutage is the minimum duration of the faults "seals-hang" and "seals-refuse".
	SealOutage time.Duration

	Set  map[string]int // number of injections, by fault
	Took map[string]int // number of injections that had an effect, by fault

	mu         sync.Mutex
	violations []string
	effects    map[string]int
	took       map[string]bool // active faults that have had an effect
}

// NewPlan returns a plan that chooses from faults.
func NewPlan(seed uint64, faults []Fault) *Plan {
	return &Plan{
		rng: rand.New(rand.NewPCG(seed, 0xfa17)), faults: faults, Log: func(string, ...any) {},
		Set: map[string]int{}, Took: map[string]int{}, effects: map[string]int{}, took: map[string]bool{},
	}
}

// Effects returns the number of effects by fault and kind of effect.
func (p *Plan) Effects() map[string]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.effects
}

// Violations returns the violated guarantees that the faults' own code has detected.
func (p *Plan) Violations() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.violations
}

const (
	liftLimit      = 20 * time.Second
	replaceTimeout = 25 * time.Second
)

// Run injects one or two faults at a time, each for a few seconds. When ctx is done, it removes all
// faults. After each fault, it tries to replace nodes whose disk was destroyed. It checks the
// output of `hizo status` before and after removing each fault.
func (p *Plan) Run(ctx context.Context, c *testbed.Cluster) error {
	if len(p.faults) == 0 {
		return errors.New("the testbed supports none of the faults")
	}
	for ctx.Err() == nil {
		var set []string
		var lifts, patient []Lift
		var s *Env // of the last fault, which the other one cannot have undone by being set
		// Choose distinct faults. If the same fault were injected twice, removing one instance
		// would also remove the other.
		chosen := p.rng.Perm(len(p.faults))[:min(1+p.rng.IntN(2), len(p.faults))]
		if slices.ContainsFunc(chosen, func(at int) bool { return p.faults[at].Alone }) {
			chosen = chosen[:1]
		}
		for _, at := range chosen {
			f := p.faults[at]
			p.Log("fault %s", f.Name)
			// Each fault gets its own random source, because faults run concurrently.
			s = &Env{
				C: c, Rand: rand.New(rand.NewPCG(p.rng.Uint64(), 1)), plan: p, name: f.Name,
				alone: len(chosen) == 1 && len(c.Destroyed()) == 0, symptoms: f.Symptoms, affected: map[*testbed.Node]int{},
			}
			lift, err := f.Set(ctx, s)
			switch {
			case lift == nil:
			case f.Patient:
				patient = append(patient, lift)
			default:
				lifts = append(lifts, lift)
			}
			if err != nil {
				return errors.Join(fmt.Errorf("fault %s: %w", f.Name, err), p.lift(ctx, lifts),
					p.liftTogether(ctx, patient))
			}
			set = append(set, f.Name)
		}
		if hold := time.Duration(700+p.rng.IntN(3000)) * time.Millisecond; !p.faults[chosen[0]].Alone {
			testbed.Sleep(ctx, hold)
		}
		s.checkSymptoms(ctx)
		err := errors.Join(p.lift(ctx, lifts), p.liftTogether(ctx, patient))
		p.count(set)
		if err != nil {
			return err
		}
		if len(c.Destroyed()) > 0 {
			replacing, cancel := context.WithTimeout(context.WithoutCancel(ctx), replaceTimeout)
			if err := c.ReplaceDestroyed(replacing); err != nil {
				p.Log("not replaced yet: %v", err)
			}
			cancel()
		}
		p.Log("calm")
		testbed.Sleep(ctx, time.Duration(500+p.rng.IntN(2000))*time.Millisecond)
		if len(c.Destroyed()) > 0 {
			continue // not repaired yet
		}
		for _, n := range c.Nodes { // one fault may have ended a node that the other has restarted
			if err := n.Start(); err != nil {
				return err
			}
		}
		if err := p.CheckRepaired(ctx, c); err != nil {
			s.reportViolation("status after the repair of %v: %v", set, err)
		}
	}
	return nil
}

func (p *Plan) lift(ctx context.Context, lifts []Lift) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), liftLimit)
	defer cancel()
	var errs []error
	for _, lift := range lifts {
		errs = append(errs, lift(ctx))
	}
	return errors.Join(errs...)
}

func (p *Plan) liftTogether(ctx context.Context, lifts []Lift) error {
	errs := make([]error, len(lifts))
	var wg sync.WaitGroup
	for i, lift := range lifts {
		wg.Go(func() { errs[i] = p.lift(ctx, []Lift{lift}) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (p *Plan) count(set []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, name := range set {
		p.Set[name]++
		if p.took[name] {
			p.Took[name]++
		}
	}
	clear(p.took)
}

// Repair undoes everything that faults may have left behind. It reconnects all nodes, starts all
// processes, replaces nodes whose disk was destroyed, and synchronizes the clocks.
func Repair(ctx context.Context, c *testbed.Cluster) error {
	errs := []error{c.Net.Heal()}
	for _, n := range c.Nodes {
		if n.Disk != nil {
			n.Disk.Set(disk.Faults{})
		}
		errs = append(errs, n.Pause(false), n.Start())
	}
	syncClocks(ctx, c)
	return errors.Join(append(errs, c.ReplaceDestroyed(ctx))...)
}
