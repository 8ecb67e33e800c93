package cluster

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/crypto/seal"
)

// SealHealth is the result of the latest check of a node's seal device. An unsealed node serves
// clients without the device; docs/operate/outages.md lists what has to wait for it.
type SealHealth struct {
	// FailingSince is when the device began to fail, by this node's clock. It is zero while the
	// device works.
	FailingSince time.Time
	Busy         bool          // the check timed out while the device served other calls; not a failure
	Took         time.Duration // duration of the check
}

// Failing reports whether the device hangs or returns errors.
func (h SealHealth) Failing() bool { return !h.FailingSince.IsZero() }

const (
	sealCheckInterval = time.Second
	sealCheckTimeout  = 2 * time.Second
	// A device can pass Seal.Healthy and still refuse to sign, so every tenth check also signs.
	sealChecksPerSignature = 10
	sealLogInterval        = time.Minute // how often a lasting failure is logged
)

// runSealCheckLoop checks the seal device until the node closes. Status requests, probes and
// metrics read the stored result, so that none of them waits for the device.
func (n *Node) runSealCheckLoop() {
	ctx := n.replica.Ctx
	var checks int
	var firstFailure, logged time.Time
	for range replica.Every(ctx, sealCheckInterval) {
		checks++
		began := time.Now()
		err := n.checkSeal(ctx, checks%sealChecksPerSignature == 0 || !firstFailure.IsZero())
		if ctx.Err() != nil {
			return
		}
		health := SealHealth{Busy: errors.Is(err, seal.ErrBusy), Took: time.Since(began)}
		if err == nil || health.Busy {
			if n.sealHealth.Load().Failing() {
				n.log.Info("the seal works again", "failed_for", time.Since(firstFailure).Round(time.Second))
			}
			firstFailure, logged = time.Time{}, time.Time{}
		} else {
			// Report only the second failure in a row, because the seal reconnects by itself after
			// losing its HSM session.
			health.FailingSince, firstFailure = firstFailure, cmp.Or(firstFailure, began)
		}
		if health.Failing() && time.Since(logged) >= sealLogInterval {
			logged = time.Now()
			n.log.Error("the seal is not responding; repair it before you restart this node (docs/operate/outages.md)",
				"error", err)
		}
		n.sealHealth.Store(&health)
	}
}

func (n *Node) checkSeal(ctx context.Context, sign bool) error {
	limited, cancel := context.WithTimeout(ctx, sealCheckTimeout)
	defer cancel()
	err := n.cfg.Seal.Healthy(limited)
	if err == nil && sign {
		// Wait for the seal's own timeout, because only the seal can tell busy from hung.
		_, err = identity.Sign(n.replica.Signer.WithContext(ctx), aad.Tuple("hizo/seal/check/v1"))
	}
	return err
}

// runSealTransferTask transfers leadership while this leader's seal device fails and that of
// another voter works. Without its device, a leader cannot reconnect to a member. If all devices
// fail, this node keeps leading.
func (n *Node) runSealTransferTask(ctx context.Context) {
	// Devices that fail or recover together do not report it in the same second. Waiting for a few
	// checks keeps leadership from moving at the start and at the end of a shared outage.
	const patience = 3
	seen := 0
	for range replica.Every(ctx, sealCheckInterval) {
		if !n.sealHealth.Load().Failing() || len(n.membership.Leadership.Candidates(ctx)) == 0 {
			seen = 0
		} else if seen++; seen == patience {
			seen = 0
			n.membership.Leadership.TryTransfer(ctx, "the seal is not responding", "")
		}
	}
}
