package rotation

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/rotations"
)

type runCmd struct {
	rotationOf
	Wait        bool          `help:"Wait until the new value is current."`
	Finished    bool          `help:"Also wait until the old value has expired."`
	Now         bool          `help:"Revoke the old value without a grace period, as after a leak. Running jobs that use it lose access. Implies --finished."`
	Reset       bool          `help:"Set a new value even if logging in with the current one fails. The audit log records the reset."`
	WaitTimeout time.Duration `default:"10m" help:"Maximum time to wait. The rotation continues after a timeout."`
}

func (c *runCmd) Run(s *cli.Session, cl *client.Client) error {
	how := rotations.Options{Reset: c.Reset, Now: c.Now}
	if c.Finished = c.Finished || c.Now; !c.Wait && !c.Finished {
		// Ignore the error here, because rotations.Start below reports it.
		before, _ := cl.Rotations().Get(s.Ctx, &hizov1.GetRotationRequest{Vault: c.Secret.Vault, Path: c.Secret.Path})
		asked, err := rotations.Start(s, cl, c.Secret, how, before)
		return s.ShowResult(asked, err, cli.Table{Rows: [][]string{
			{"rotation", fmt.Sprint(asked.GetAttempt())}, {"status", "hizo rotation status " + c.Secret.String()},
		}})
	}
	ctx, cancel := context.WithCancel(s.Ctx)
	defer cancel()
	next, stop := iter.Pull2(cl.FollowRotation(ctx, c.request()))
	defer stop()
	before, err, _ := next()
	// Continue even if permission was denied. The call to rotations.Start below will be denied too,
	// and that denial records the attempted rotation in the audit log.
	if err != nil && !client.IsReason(err, hizov1.ReasonPermissionDenied) {
		return err
	}
	asked, failed := rotations.Start(s, cl, c.Secret, how, before.GetRotation())
	if failed != nil {
		return failed
	}
	defer time.AfterFunc(c.WaitTimeout, cancel).Stop()
	attempt := asked.GetAttempt()
	var r *hizov1.Rotation
	if err == nil {
		r, attempt, err = c.wait(s, next, attempt)
	}
	switch _, ended := errors.AsType[*cli.RotationFailedError](err); {
	case err == nil, ended:
	case s.Ctx.Err() != nil:
		s.Note("hizo: interrupted: rotation %d continues in the cluster: `hizo rotation status %s`", attempt, c.Secret)
		return &cli.ExitError{Code: cli.ExitUnknownOutcome}
	case ctx.Err() == nil:
		s.Note("rotation %d was requested, and may continue in the cluster: `hizo rotation status %s`",
			attempt, c.Secret)
	default:
		err = fmt.Errorf("rotation %d of %s is still in progress after %v and continues: `hizo rotation status %s` shows its state", attempt, c.Secret, c.WaitTimeout, c.Secret)
	}
	if c.Now && err != nil {
		s.Note("warning: the old value may still be valid")
	}
	if err := showRotation(s, r, err); err != nil || !c.Now {
		return err
	}
	text, ok := revocation(r)
	if text = fmt.Sprintf("rotation %d: %s", attempt, text); !ok {
		return &cli.RotationFailedError{Text: text}
	}
	s.Note("%s", text)
	return nil
}

// revocation says what a finished rotation did to the old value. It returns false if the value must
// still be revoked at a server.
func revocation(r *hizov1.Rotation) (string, bool) {
	switch {
	case r.GetTarget() == "generated":
		return "Hizo no longer serves the old value, but the target has no server to revoke it at: " +
			"a service that checks it accepts it until that service loads the new one", true
	case !r.RevokesOldValue():
		return "the new value is current, but the old one was not revoked, because option actions has no retire: " +
			"revoke it at the service", false
	case r.GetTarget() == "webhook", r.GetTarget() == "command":
		return "the " + r.GetTarget() + " completed its retire step, but Hizo can't check that the old value is rejected", true
	}
	return "the old value is revoked; sessions that are already open can continue", true
}

// wait blocks until the rotation reaches the stage that --wait or --finished asks for. It reports
// each step on standard error. It also returns the number of the last attempt that it waited for.
func (c *runCmd) wait(
	s *cli.Session, next func() (*hizov1.FollowRotationResponse, error, bool), attempt uint32,
) (*hizov1.Rotation, uint32, error) {
	state, failure := "", ""
	for {
		news, err, _ := next()
		if err != nil {
			return nil, attempt, err
		}
		r := news.GetRotation()
		// If --now joined an attempt that was then abandoned, the cluster begins another one.
		for _, a := range news.GetHistory().GetAttempts() {
			if c.Now && a.GetNumber() == attempt && a.GetOutcome() == "abandoned" &&
				(r.GetStage() == "requested" || r.GetAttempts() > attempt) {
				s.Note("rotation %d was abandoned, and another one follows: %s", attempt, a.GetDetail())
				attempt, state, failure = attempt+1, "", ""
				break
			}
		}
		underWay := r.GetVersion() != 0 && r.GetAttempts() == attempt
		if now := r.GetStage(); underWay && now != state {
			s.Note("rotation %d: %s", attempt, now)
			state = now
		}
		if now := r.GetFailure(); now != "" && now != failure && r.GetFailures() > 0 {
			s.Note("rotation %d: %s", attempt, now)
			failure = now
		}
		if underWay && !c.Finished && (r.GetStage() == "promoted" || r.GetStage() == "retiring") {
			return r, attempt, nil
		}
		if !underWay && r.GetAttempts() >= attempt {
			return r, attempt, c.outcome(news.GetHistory(), attempt)
		}
	}
}

// outcome looks up the rotation with the number `attempt` in the history, and returns nil if it
// succeeded. That rotation must no longer be running.
func (c *runCmd) outcome(h *hizov1.RotationHistoryResponse, attempt uint32) error {
	for _, a := range h.GetAttempts() {
		if a.GetNumber() == attempt && a.GetOutcome() == "finished" {
			return nil
		}
		if a.GetNumber() == attempt {
			return &cli.RotationFailedError{
				Text: fmt.Sprintf("rotation %d of %s was %s: %s", attempt, c.Secret, a.GetOutcome(), a.GetDetail()),
			}
		}
	}
	return &cli.RotationFailedError{
		Text: fmt.Sprintf("the history no longer says how rotation %d ended: ask an Auditor for "+
			"`hizo audit search --resource %s`", attempt, c.Secret),
	}
}
