package grant

import (
	"strings"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// CheckRevealable returns a denial unless the caller may reveal the given secrets. It guards the
// configuration of rotations and lease roles, which send secrets to a server. Without this check, a
// caller could capture the secrets by naming a server of their own.
func CheckRevealable(a *gate.Attempt, kind string, secrets ...gate.Subject) error {
	if kind == "generated" { // generated values are not sent to any server
		return nil
	}
	for _, s := range secrets {
		s.Action = policy.Reveal
		if allowed, err := a.Allows(s); err != nil {
			return err
		} else if !allowed {
			return gate.Deny(
				"this uses %s for a server or an account of your choice, so you need permission to reveal it", s.Name)
		}
	}
	return nil
}

// CheckAdminSecret calls CheckRevealable for a target's admin secret, given as VAULT/PATH.
func CheckAdminSecret(a *gate.Attempt, kind, admin string) error {
	vault, path, _ := strings.Cut(admin, "/")
	return CheckRevealable(a, kind, gate.Subject{Resource: policy.Secret(vault, path), Name: admin})
}

// RetiresUnix returns the time by which a rotation will retire the secret's old value, in Unix
// seconds. It returns 0 unless the rotation is in its grace period.
func RetiresUnix(store *fsm.Store, r *fsm.Rotation) int64 {
	if r.Attempt.State != fsm.RotationPromoted {
		return 0
	}
	if r.OneValue || store.WithoutGrace(r) {
		return r.Attempt.Promoted / 1000
	}
	after := r.Grace
	if r.Wait {
		after = max(after, r.Deadline)
	}
	return max(r.Attempt.Promoted+after, store.PromisedUntil(r)) / 1000
}
