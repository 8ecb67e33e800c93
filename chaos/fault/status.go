package fault

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/testbed"
)

// Symptoms says what `hizo status` must list while a fault is set. Exactly one of Kinds and None
// is set.
type Symptoms struct {
	// For each node that the fault has passed to Env.affect, status must list one of these
	// conditions, either with the node's name or for the whole cluster.
	Kinds []hizov1.Condition
	// IfExited limits the requirement to nodes whose process has exited. It is for faults that a
	// node may survive or not notice.
	IfExited bool
	// None is the reason why the fault causes no condition that lasts.
	None string
}

func lists(kinds ...hizov1.Condition) Symptoms { return Symptoms{Kinds: kinds} }

func noSymptoms(reason string) Symptoms { return Symptoms{None: reason} }

var (
	unreachable         = lists(hizov1.NodeUnreachable)
	unreachableIfExited = Symptoms{Kinds: unreachable.Kinds, IfExited: true}
)

// statusLimit is how long status may take to list a fault, or to be empty after the repair.
const statusLimit = time.Minute

// affect adds nodes that status must name. Call it only from the goroutine of Fault.Set.
func (s *Env) affect(nodes ...*testbed.Node) {
	for _, n := range nodes {
		s.affected[n] = n.Starts()
	}
}

// affectNumbers is like affect, for node numbers.
func (s *Env) affectNumbers(numbers []int) {
	for _, number := range numbers {
		s.affect(s.C.Nodes[number-1])
	}
}

// checkSymptoms waits until status names all affected nodes, and then forgets them. Plan.Run calls
// it before it lifts the fault. A fault that is over when Set returns calls it itself.
func (s *Env) checkSymptoms(ctx context.Context) {
	defer clear(s.affected)
	maps.DeleteFunc(s.affected, func(n *testbed.Node, _ int) bool { return s.symptoms.IfExited && n.Running() })
	if len(s.affected) == 0 || len(s.symptoms.Kinds) == 0 {
		return
	}
	err := s.plan.awaitStatus(ctx, func(status *hizov1.GetOverviewResponse) error {
		for n, starts := range s.affected {
			// Another fault may hide this one's condition behind its own, or restart the node.
			if !s.alone && (len(status.GetItems()) > 0 || n.Starts() != starts) {
				continue
			}
			if !slices.ContainsFunc(status.GetItems(), func(item *hizov1.GetOverviewResponse_Item) bool {
				return slices.Contains(s.symptoms.Kinds, hizov1.Condition(item.GetKind())) &&
					slices.Contains([]string{"", n.Name, n.ClientAddr()}, item.GetName())
			}) {
				return fmt.Errorf("it lists none of %q for %s, but %s", s.symptoms.Kinds, n.Name, describe(status))
			}
		}
		return nil
	})
	if err != nil {
		s.reportViolation("status does not name the fault: %v", err)
	} else {
		s.CountSideEffect(1, "times that status named it")
	}
}

// CheckRepaired waits until status lists nothing and has checked every topic. It returns an error
// if that takes more than a minute.
func (p *Plan) CheckRepaired(ctx context.Context, c *testbed.Cluster) error {
	return p.awaitStatus(ctx, func(status *hizov1.GetOverviewResponse) error {
		// A clock fault can leave cluster time ahead, which only Repair ends. Until then status must
		// say so. Other items may follow from it, because no retry is ever due.
		if len(c.Nodes) > 0 && c.Nodes[0].Control != nil {
			ahead, _ := timeAhead(context.WithoutCancel(ctx), c, c.Nodes)
			if ahead-c.Nodes[0].Control.Clock() > time.Minute {
				if slices.ContainsFunc(status.GetItems(), is(hizov1.ClusterTimeAhead)) {
					return nil
				}
				return fmt.Errorf("cluster time is %v ahead, but it lists %s", ahead, describe(status))
			}
		}
		if len(status.GetItems())+len(status.GetHidden())+len(status.GetUnavailable()) > 0 {
			return fmt.Errorf("it still lists %s", describe(status))
		}
		return nil
	})
}

// awaitStatus calls Plan.Status until `check` accepts the result, for at most statusLimit. It does
// not stop when ctx is done, so that the last fault of a run is checked too.
func (p *Plan) awaitStatus(ctx context.Context, check func(*hizov1.GetOverviewResponse) error) error {
	ctx, began := context.WithoutCancel(ctx), time.Now()
	// Start with a short timeout, because the command uses all of it if every node is down.
	for timeout := 2 * time.Second; ; timeout = min(timeout+time.Second, 10*time.Second) {
		status, err := p.Status(ctx, timeout)
		if err == nil {
			// The workload is denied on purpose, when it uses revoked tokens and stolen secret IDs.
			status.Items = slices.DeleteFunc(status.Items, is(hizov1.DenialsBurst))
			err = check(status)
		}
		if err == nil || time.Since(began) > statusLimit {
			return err
		}
		p.Log("  status: %v", err)
		time.Sleep(300 * time.Millisecond)
	}
}

func is(kind hizov1.Condition) func(*hizov1.GetOverviewResponse_Item) bool {
	return func(item *hizov1.GetOverviewResponse_Item) bool { return item.GetKind() == string(kind) }
}

func describe(status *hizov1.GetOverviewResponse) string {
	var parts []string
	for _, item := range status.GetItems() {
		parts = append(parts, fmt.Sprintf("%s %s (%s)", item.GetKind(), item.GetName(), item.GetText()))
	}
	for _, topic := range slices.Concat(status.GetHidden(), status.GetUnavailable()) {
		parts = append(parts, "unchecked: "+topic)
	}
	return "[" + strings.Join(parts, ", ") + "]"
}
