// Package rotations starts rotations for `hizo rotation run` and `hizo audit what --rotate`, and
// describes their schedules and who received the old value.
package rotations

import (
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Options modify a requested rotation.
type Options struct {
	Reset bool // skip the check that the current value still works
	Now   bool // skip the grace period
}

// Start requests a rotation of a secret. The `before` argument is the rotation status that the
// caller fetched earlier, or nil. Start returns a [cli.RotationFailedError] if an earlier rotation
// of the secret keeps a new one from starting.
func Start(
	s *cli.Session, cl *client.Client, secret cli.SecretName, how Options, before *hizov1.Rotation,
) (*hizov1.RunRotationResponse, error) {
	run := cl.Rotations().Run
	if how.Reset {
		run = cl.Rotations().Reset
	}
	asked, err := run(s.Ctx, &hizov1.RunRotationRequest{Vault: secret.Vault, Path: secret.Path, Now: how.Now})
	if how.Reset && before.GetStage() == "promoted" && client.IsReason(err, hizov1.ReasonConflict) {
		return nil, fmt.Errorf("rotation %d is in its grace period, so a reset can't begin: `hizo rotation run %s --now` "+
			"ends that period; if it then fails to log in, add --reset", before.GetAttempts(), secret)
	}
	if err != nil {
		return nil, err
	}
	if how.Now {
		for _, e := range before.GetRecipients() {
			s.Note("%s", recipientText(e, true))
		}
		return asked, nil
	}
	attempt := asked.GetAttempt()
	if before.GetAttempts() == attempt && before.GetStage() == "promoted" {
		if before.GetOneValue() {
			return nil, &cli.RotationFailedError{Text: fmt.Sprintf("no new rotation began: the old value has expired, "+
				"but rotation %d is still open because of --wait-for-consumers or --revoke-issued: "+
				"`hizo rotation status %s`", attempt, secret)}
		}
		return nil, &cli.RotationFailedError{Text: fmt.Sprintf("no new rotation began: rotation %d has made its value "+
			"current, and the value before it is valid until %s. Run it again after that, or revoke both values with "+
			"`hizo rotation run %s --now`", attempt, cli.FormatTime(before.GetRetiresUnix()), secret)}
	}
	noteRecipients(s, before)
	if before.GetAttempts() == attempt && before.GetStage() == "retiring" {
		return nil, &cli.RotationFailedError{
			Text: fmt.Sprintf("no new rotation began: rotation %d is now retrying to invalidate its old value: `hizo rotation status %s`", attempt, secret),
		}
	}
	return asked, nil
}
