package grant

import (
	"strings"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// CheckRevealable denies a call that hands secrets to a target, unless the caller may reveal them.
// The caller chooses the server or the account, and every server learns enough: a password, a new
// value, or any field in place of the user's name.
func CheckRevealable(a *gate.Attempt, kind string, secrets ...gate.Subject) error {
	if kind == "generated" { // it has no server
		return nil
	}
	for _, s := range secrets {
		s.Action = policy.Reveal
		if allowed, err := a.Allows(s); err != nil {
			return err
		} else if !allowed {
			return gate.Deny("this uses %s for a server or an account of your choice, so you need the right to reveal it", s.Name)
		}
	}
	return nil
}

// CheckAdminSecret is CheckRevealable for the administrator's secret, VAULT/PATH.
func CheckAdminSecret(a *gate.Attempt, kind, admin string) error {
	vault, path, _ := strings.Cut(admin, "/")
	return CheckRevealable(a, kind, gate.Subject{Resource: policy.Secret(vault, path), Name: admin})
}

// RetiresUnix is when the old value ends at the latest; 0 unless the rotation is waiting for that.
func RetiresUnix(store *fsm.Store, r *fsm.Rotation) int64 {
	if r.Attempt.State != fsm.RotationPromoted {
		return 0
	}
	if store.WithoutGrace(r) {
		return r.Attempt.Promoted / 1000
	}
	after := r.Grace
	if r.Wait {
		after = max(after, r.Deadline)
	}
	return max(r.Attempt.Promoted+after, store.PromisedUntil(r)) / 1000
}
