package fault

import (
	"context"
	"sync"
	"time"
)

// burst starts a few hundred jobs at once, either from one IP address (as behind NAT) or from many.
// Failed jobs are tolerated, because another fault may be active.
func burst(ctx context.Context, s *Env) (Lift, error) {
	const firstHost = 100 // lower host numbers are taken by the run's regular jobs
	n, hosts := 200+s.Rand.IntN(200), []int{1, 100}[s.Rand.IntN(2)]
	s.Log("%d jobs from %d addresses", n, hosts)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 15*time.Second)
	var jobs sync.WaitGroup
	for i := range n {
		jobs.Go(func() {
			if err := s.plan.StartJob(ctx, byte(firstHost+i%hosts)); err != nil {
				s.CountSideEffect(1, "jobs that failed with "+err.Error())
			} else {
				s.CountEffect(1, "jobs started")
			}
		})
	}
	return func(context.Context) error {
		defer cancel()
		jobs.Wait()
		return nil
	}, nil
}
