package overload_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/api/overload"
)

// node models a server with one CPU, which serves 500 calls per second in order of arrival.
// Rejecting a call takes a quarter of the CPU time of serving one. Rejections do not queue behind
// earlier calls.
type node struct {
	shedder *overload.Shedder
	mu      sync.Mutex
	busy    time.Time // when the CPU has finished all work that has arrived
}

const callCost = 2 * time.Millisecond

// work queues a task that needs `cost` of CPU time, and returns the time until that task finishes.
func (n *node) work(cost time.Duration) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.busy = time.Now().Add(max(0, time.Until(n.busy)) + cost)
	return time.Until(n.busy)
}

func (n *node) serve(principal string) (rejected bool) {
	done, ok := n.shedder.Admit(context.Background(), principal)
	if !ok {
		n.work(callCost / 4)
		return true
	}
	defer done(true)
	time.Sleep(n.work(callCost)) // virtual time
	return false
}

// offer starts `rate` calls per second, each with a deadline of two seconds. It returns how many
// calls per second met their deadline.
func (n *node) offer(clients []*overload.Window, rate int, duration time.Duration) int {
	var good atomic.Int64
	var calls sync.WaitGroup
	for i := range rate * int(duration/time.Second) {
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			defer cancel()
			for window := clients[i%len(clients)]; ctx.Err() == nil && window.Acquire(ctx) == nil; {
				rejected := n.serve("workload/busy")
				if window.Release(rejected); !rejected {
					if ctx.Err() == nil {
						good.Add(1)
					}
					return
				}
			}
		})
		time.Sleep(time.Second / time.Duration(rate))
	}
	calls.Wait()
	return int(good.Load()) / int(duration/time.Second)
}

func TestGoodputSurvivesFiveTimesTheCapacity_Slow(t *testing.T) {
	for _, count := range []int{1, 128} {
		t.Run(fmt.Sprint(count, " clients"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, clients := &node{shedder: overload.NewShedder()}, make([]*overload.Window, count)
				for i := range clients {
					clients[i] = overload.NewWindow()
				}
				if got := n.offer(clients, 2500, 20*time.Second); got < 400 {
					t.Errorf("%d calls per second met their deadline, want at least 400 of 500", got)
				}
				if got := n.offer(clients, 400, 5*time.Second); got != 400 {
					t.Errorf("after the overload, %d of 400 calls per second met their deadline", got)
				}
			})
		})
	}
}

func TestBusyPrincipalDoesNotLockOutOthers(t *testing.T) {
	s := overload.NewShedder()
	for ok := true; ok; {
		_, ok = s.Admit(t.Context(), "workload/busy")
	}
	if _, ok := s.Admit(t.Context(), "user/operator"); !ok {
		t.Error("another principal was rejected")
	}
}

// Calls that free their slot early must not count as fast, or they would hide an overload.
func TestUnfinishedCallsDoNotHideSlowCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := overload.NewShedder()
		first, _ := s.Admit(t.Context(), "workload/busy")
		first(true) // starts an interval
		slow, _ := s.Admit(t.Context(), "workload/busy")
		for range 10 {
			done, _ := s.Admit(t.Context(), "workload/leases")
			done(false)
		}
		time.Sleep(time.Second) // virtual time
		slow(true)
		for ok := true; ok && s.Running() < 200; {
			_, ok = s.Admit(t.Context(), "workload/busy")
		}
		if got := s.Running(); got != 128 {
			t.Errorf("%d calls were admitted, want the minimum of 128", got)
		}
	})
}

// If a call's context ends at the moment when the Window admits the call, the call's slot in the
// Window must not leak.
func TestWindowLosesNoSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := overload.NewWindow()
		var calls sync.WaitGroup
		for range 2000 {
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if w.Acquire(ctx) == nil {
					<-ctx.Done()
					w.Release(false)
				}
			})
		}
		calls.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for i := range 8 { // the initial size
			if w.Acquire(ctx) != nil {
				t.Fatalf("only %d slots are left", i)
			}
		}
	})
}
