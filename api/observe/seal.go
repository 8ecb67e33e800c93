package observe

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hizo/hizo/crypto/seal"
)

// Seal is the health check of the seal device, such as an HSM, that protects a node's keys.
type Seal interface{ Healthy(context.Context) error }

// sealHealth holds the result of the seal's last health check.
type sealHealth struct {
	mu      sync.Mutex
	checked bool
	ok      bool
	busy    bool
	took    time.Duration
}

const (
	sealCheckInterval = 10 * time.Second
	sealCheckTimeout  = 5 * time.Second
)

func (h *sealHealth) run(ctx context.Context, s Seal) {
	tick := time.NewTicker(sealCheckInterval)
	defer tick.Stop()
	for {
		h.check(ctx, s)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (h *sealHealth) check(ctx context.Context, s Seal) {
	within, cancel := context.WithTimeout(ctx, sealCheckTimeout)
	defer cancel()
	begin := time.Now()
	err := s.Healthy(within)
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.busy = errors.Is(err, seal.ErrBusy)
	h.checked, h.ok, h.took = true, err == nil || h.busy, time.Since(begin)
}
