package observe

import (
	"context"
	"testing"

	"github.com/hizo/hizo/crypto/seal"
)

type stubSeal struct{ err error }

func (a stubSeal) Healthy(context.Context) error { return a.err }

func TestBusySealIsHealthy(t *testing.T) {
	var h sealHealth
	for err, want := range map[error][2]bool{
		nil: {true, false}, seal.ErrBusy: {true, true}, seal.ErrDevice: {false, false},
	} {
		if h.check(t.Context(), stubSeal{err}); [2]bool{h.ok, h.busy} != want {
			t.Errorf("%v: healthy %v, busy %v", err, h.ok, h.busy)
		}
	}
}
