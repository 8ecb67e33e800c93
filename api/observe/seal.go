package observe

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hizo/hizo/crypto/seal"
)

// Seal is a node's seal, which is asked whether it works.
type Seal interface{ Healthy(context.Context) error }

// sealHealth is the last answer of the seal.
type sealHealth struct {
	mu   sync.Mutex
	told bool
	ok   bool
	busy bool
	took time.Duration
}

const (
	sealEvery  = 10 * time.Second
	sealWithin = 5 * time.Second
)

func (h *sealHealth) follow(ctx context.Context, s Seal) {
	tick := time.NewTicker(sealEvery)
	defer tick.Stop()
	for {
		h.ask(ctx, s)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (h *sealHealth) ask(ctx context.Context, s Seal) {
	within, cancel := context.WithTimeout(ctx, sealWithin)
	defer cancel()
	begin := time.Now()
	err := s.Healthy(within)
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.busy = errors.Is(err, seal.ErrBusy)
	h.told, h.ok, h.took = true, err == nil || h.busy, time.Since(begin)
}
