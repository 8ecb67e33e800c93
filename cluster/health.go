package cluster

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/cluster/internal/membership"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/crypto/seal"
)

// SealHealth is the result of the latest check of a node's seal device. An unsealed node keeps
// serving clients while the device is down. docs/operate/outages.md lists the operations that do
// need the device.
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
	// A device can pass the Seal.Healthy check and still fail to sign, so every tenth check also
	// requests a signature.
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
			// Report a failure only after two consecutive failed checks. A single failure may be a
			// lost HSM session, after which the seal reconnects by itself.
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
		// Set no timeout here, and rely on the seal's own timeout. Only the seal can distinguish a
		// busy device from a hung one.
		_, err = identity.Sign(n.replica.Signer.WithContext(ctx), aad.Tuple("hizo/seal/check/v1"))
	}
	return err
}

// runSealTransferTask transfers leadership if this leader's seal device is failing and another
// voter's device works. A leader needs its device to reconnect to members. If all devices are
// failing, this node stays the leader.
func (n *Node) runSealTransferTask(ctx context.Context) {
	// When all seal devices fail or recover together, the nodes notice at slightly different times.
	// Wait for a few checks, so that leadership does not move needlessly at the start or the end of
	// such an outage.
	const patience = 3
	seen := 0
	for range replica.Every(ctx, sealCheckInterval) {
		if !n.sealHealth.Load().Failing() || len(n.membership.Leadership.Candidates(ctx)) == 0 {
			seen = 0
		} else if seen++; seen == patience {
			seen = 0
			n.membership.Leadership.TryTransfer(ctx, membership.ReasonSealFailing, "")
		}
	}
}
