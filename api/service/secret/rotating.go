package secret

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// promotionWait is how long an update waits for a rotation's pending version to become current.
const promotionWait = 5 * time.Second

// keptRotation returns SecretPut.KeepsRotated for an update: the version made by the rotation in
// progress, or 0 if there is none or the update touches a field that the rotation has changed. The
// guard has ensured that the caller may reveal a secret that has a rotation.
func keptRotation(ctx context.Context, a *gate.Attempt, req *hizov1.UpdateRequest) (uint32, error) {
	attempt := awaitPromotion(ctx, a.Store, req.GetVault(), req.GetPath())
	if attempt.State == fsm.RotationIdle || attempt.Pending() {
		return 0, nil
	}
	open := func(version uint32) (*gate.Draft, error) {
		return a.OpenDraft(fsm.Ref{Vault: req.GetVault(), Path: req.GetPath(), Version: version})
	}
	rotated, err := open(attempt.Version)
	if err != nil {
		return 0, err
	}
	defer rotated.Wipe()
	old := &gate.Draft{}
	if attempt.Old != 0 {
		if old, err = open(attempt.Old); err != nil {
			return 0, err
		}
		defer old.Wipe()
	}
	for _, field := range slices.Concat(slices.Collect(maps.Keys(req.GetSet())), req.GetUnset()) {
		if rotated.Differs(old, field) {
			return 0, nil
		}
	}
	return attempt.Version, nil
}

// awaitPromotion returns the secret's rotation attempt once it has no pending version, has failed,
// or promotionWait has passed. An update must start from the pending version's values, and cannot
// until they are current.
func awaitPromotion(ctx context.Context, store *fsm.Store, vault, path string) fsm.RotationAttempt {
	if head, _ := store.Secret(vault, path); !head.Rotating {
		return fsm.RotationAttempt{}
	}
	ctx, cancel := context.WithTimeout(ctx, promotionWait)
	defer cancel()
	for {
		changed := store.Changed()
		r, _ := store.Rotation(vault, path)
		if !r.Attempt.Pending() || r.Stuck() || ctx.Err() != nil {
			return r.Attempt
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
