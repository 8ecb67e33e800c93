package fault

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/testbed"
)

// The plan distinguishes faults that had an effect from those that had none, and lifts all of them.
func TestPlanCountsEffects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lifted := map[string]int{}
		one := func(name string, effect int) Fault {
			return Fault{Name: name, Set: func(_ context.Context, s *Env) (Lift, error) {
				s.CountSideEffect(1, "what comes beside it")
				return func(ctx context.Context) error {
					lifted[name]++
					s.CountEffect(effect, "effects")
					// must be nil: the context passed to a Lift function is not canceled when the
					// fault phase ends
					return ctx.Err()
				}, nil
			}}
		}
		p := NewPlan(1, []Fault{one("works", 3), one("idle", 0)})
		p.Status = statusOf(func() []string { return nil })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := p.Run(ctx, &testbed.Cluster{}); err != nil {
			t.Fatal(err)
		}
		works, idle := p.Set["works"], p.Set["idle"]
		if works == 0 || p.Took["works"] != works || lifted["works"] != works ||
			p.Effects()["works: effects"] != 3*works {
			t.Errorf("works: set %d, took %d, lifted %d, effects %v", works, p.Took["works"],
				lifted["works"], p.Effects())
		}
		if idle == 0 || p.Took["idle"] != 0 || lifted["idle"] != idle ||
			p.Effects()["idle: what comes beside it"] != idle {
			t.Errorf("idle: set %d, took %d, lifted %d, effects %v", idle, p.Took["idle"], lifted["idle"], p.Effects())
		}
	})
}

// statusOf returns a fake Plan.Status function. The fake reports the items that the `items`
// callback returns, each in the form "KIND NAME".
func statusOf(items func() []string) func(context.Context, time.Duration) (*hizov1.GetOverviewResponse, error) {
	return func(context.Context, time.Duration) (*hizov1.GetOverviewResponse, error) {
		status := &hizov1.GetOverviewResponse{}
		for _, item := range items() {
			kind, name, _ := strings.Cut(item, " ")
			status.Items = append(status.Items, hizov1.Condition(kind).Failure(name, "", ""))
		}
		return status, nil
	}
}

// While a fault is active, `hizo status` must report the fault's condition and node. After the
// fault is removed, it must report nothing.
func TestPlanChecksStatus(t *testing.T) {
	const right = "node.unreachable n1"
	for _, c := range []struct {
		during, after []string
		violation     string
	}{
		{[]string{right}, nil, ""},
		{[]string{"node.sealed n2", right}, []string{"denials.burst user/a"}, ""},
		{nil, nil, "does not name"},
		{[]string{"node.unreachable n2"}, nil, "does not name"},
		{[]string{"node.sealed n1"}, nil, "does not name"},
		{[]string{right}, []string{right}, "still lists"},
	} {
		synctest.Test(t, func(t *testing.T) {
			items := c.during
			p := NewPlan(1, []Fault{{Name: "f", Symptoms: unreachable, Set: func(_ context.Context, s *Env) (Lift, error) {
				s.affect(&testbed.Node{Name: "n1"})
				return func(context.Context) error { items = c.after; return nil }, nil
			}}})
			p.Status = statusOf(func() []string { return slices.Clone(items) })
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := p.Run(ctx, &testbed.Cluster{})
			got := strings.Join(p.Violations(), "\n")
			if err != nil || (got == "") != (c.violation == "") || !strings.Contains(got, c.violation) {
				t.Errorf("%+v: violations %q, error %v", c, got, err)
			}
		})
	}
}

// The same seed yields the same faults in the same order.
func TestPlanRepeats(t *testing.T) {
	order := func(seed uint64) (names []string) {
		synctest.Test(t, func(t *testing.T) {
			var list []Fault
			for _, f := range All() {
				list = append(list, Fault{Name: f.Name, Set: func(context.Context, *Env) (Lift, error) {
					names = append(names, f.Name)
					return nil, nil
				}})
			}
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			p := NewPlan(seed, list)
			p.Status = statusOf(func() []string { return nil })
			if err := p.Run(ctx, &testbed.Cluster{}); err != nil {
				t.Fatal(err)
			}
		})
		return names
	}
	a, b, c := order(7), order(7), order(8)
	if len(a) <= 10 || !slices.Equal(a, b) || slices.Equal(a, c) {
		t.Errorf("seed 7: %v\nand %v\nseed 8: %v", a, b, c)
	}
}

// Fault names are unique, each fault declares its symptoms, and a testbed with all features
// supports every fault.
func TestNeeds(t *testing.T) {
	names := map[string]bool{}
	for _, f := range All() {
		if names[f.Name] || f.Set == nil {
			t.Errorf("%s is there twice, or does nothing", f.Name)
		}
		if (len(f.Symptoms.Kinds) == 0) == (f.Symptoms.None == "") {
			t.Errorf("%s must say either what status lists, or why it lists nothing", f.Name)
		}
		names[f.Name] = true
	}
	if got := len(Supported(All(), Probes|Disks|Tokens)); got != len(names) {
		t.Errorf("%d of %d faults", got, len(names))
	}
	for _, f := range Supported(All(), 0) {
		if f.Needs != 0 {
			t.Errorf("%s needs %b", f.Name, f.Needs)
		}
	}
}
