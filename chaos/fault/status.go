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

// Symptoms says what `hizo status` must report while a fault is active. Exactly one of Kinds and
// None is set.
type Symptoms struct {
	// Kinds lists the expected conditions. For each node that the fault passed to Env.affect, `hizo
	// status` must report one of them, either for that node or for the whole cluster.
	Kinds []hizov1.Condition
	// IfExited requires the conditions in Kinds only for nodes whose process has exited. It is
	// meant for faults that a node may survive or not notice.
	IfExited bool
	// None is set if the fault causes no lasting condition in `hizo status`. It explains why.
	None string
}

func lists(kinds ...hizov1.Condition) Symptoms { return Symptoms{Kinds: kinds} }

func noSymptoms(reason string) Symptoms { return Symptoms{None: reason} }

var (
	unreachable         = lists(hizov1.NodeUnreachable)
	unreachableIfExited = Symptoms{Kinds: unreachable.Kinds, IfExited: true}
)

// statusLimit is how long `hizo status` may take to report a fault, or to stop reporting it after
// the repair.
const statusLimit = time.Minute

// affect marks nodes as affected by the fault, so that `hizo status` must report them. Call it only
// from the goroutine that runs Fault.Set.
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

// checkSymptoms waits until `hizo status` reports all affected nodes, and then clears the set of
// affected nodes. Plan.Run calls checkSymptoms before it removes a fault. A fault that is already
// over when Set returns must call checkSymptoms itself.
func (s *Env) checkSymptoms(ctx context.Context) {
	defer clear(s.affected)
	maps.DeleteFunc(s.affected, func(n *testbed.Node, _ int) bool { return s.symptoms.IfExited && n.Running() })
	if len(s.affected) == 0 || len(s.symptoms.Kinds) == 0 {
		return
	}
	err := s.plan.awaitStatus(ctx, func(status *hizov1.GetOverviewResponse) error {
		for n, starts := range s.affected {
			// Skip the check if a concurrent fault may have interfered. That fault's condition may
			// be reported instead of this fault's, or that fault may have restarted the node.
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

// CheckRepaired waits until `hizo status` completes all of its checks and reports no problems. It
// returns an error if that takes more than a minute.
func (p *Plan) CheckRepaired(ctx context.Context, c *testbed.Cluster) error {
	return p.awaitStatus(ctx, func(status *hizov1.GetOverviewResponse) error {
		// A clock fault can leave cluster time ahead of the nodes' clocks until Repair runs. In
		// that case, `hizo status` must report that cluster time is ahead. Other items are then
		// tolerated, because the nodes' retries never become due.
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

// awaitStatus calls Plan.Status until `check` accepts the result, for at most statusLimit. It
// ignores the cancellation of ctx, so that the last fault of a run is checked too.
func (p *Plan) awaitStatus(ctx context.Context, check func(*hizov1.GetOverviewResponse) error) error {
	ctx, began := context.WithoutCancel(ctx), time.Now()
	// Start with a short timeout, because `hizo status` waits for the full timeout if every node is
	// down.
	for timeout := 2 * time.Second; ; timeout = min(timeout+time.Second, 10*time.Second) {
		status, err := p.Status(ctx, timeout)
		if err == nil {
			// Ignore bursts of denials. The test clients cause them on purpose, by using revoked
			// tokens and stolen secret IDs.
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
