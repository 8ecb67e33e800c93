package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type rotationRunCmd struct {
	rotationOf
	Wait     bool          `help:"Wait until the new value is current."`
	Finished bool          `help:"Wait until the old value has ended, too."`
	Reset    bool          `help:"Set a new value even if the current one does not log in. The audit log records this."`
	Patience time.Duration `default:"10m" help:"How long to wait. The rotation goes on after that."`
}

func (c *rotationRunCmd) Run(s *session, cl *client.Client) error {
	if !c.Wait && !c.Finished {
		before, _ := cl.Rotations().Show(s.ctx, &hizov1.ShowRotationRequest{Vault: c.Secret.Vault, Path: c.Secret.Path}) // start reports errors
		asked, err := c.start(s, cl, before)
		return s.showResult(asked, err, table{rows: [][]string{{"rotation", fmt.Sprint(asked.GetAttempt())}, {"status", "hizo rotation status " + c.Secret.String()}}})
	}
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	next, stop := iter.Pull2(cl.FollowRotation(ctx, c.request()))
	defer stop()
	before, err, _ := next()
	if err != nil && !client.IsReason(err, hizov1.ReasonPermissionDenied) { // a denied attempt to rotate belongs on record
		return err
	}
	asked, failed := c.start(s, cl, before.GetRotation())
	if failed != nil {
		return failed
	}
	defer time.AfterFunc(c.Patience, cancel).Stop()
	attempt := asked.GetAttempt()
	var r *hizov1.Rotation
	if err == nil {
		r, err = c.wait(s, next, attempt)
	}
	switch _, ended := errors.AsType[*rotationFailedError](err); {
	case err == nil, ended:
	case s.ctx.Err() != nil:
		s.note("hizo: interrupted: rotation %d goes on in the cluster: `hizo rotation status %s`", attempt, c.Secret)
		return &exitError{exitUnknown}
	case ctx.Err() == nil:
		s.note("rotation %d was asked for, and may go on in the cluster: `hizo rotation status %s`", attempt, c.Secret)
	default:
		err = fmt.Errorf("rotation %d of %s is still under way after %v and goes on: `hizo rotation status %s` shows its state", attempt, c.Secret, c.Patience, c.Secret)
	}
	return s.showRotation(r, err)
}

// start asks for an attempt. before is the state until now, or nil.
func (c *rotationRunCmd) start(s *session, cl *client.Client, before *hizov1.Rotation) (*hizov1.RunRotationResponse, error) {
	run := cl.Rotations().Run
	if c.Reset {
		run = cl.Rotations().Reset
	}
	asked, err := run(s.ctx, c.request())
	if err != nil {
		return nil, err
	}
	attempt := asked.GetAttempt()
	if before.GetAttempts() == attempt && before.GetStage() == "promoted" {
		return nil, &rotationFailedError{fmt.Sprintf("no new rotation began: rotation %d has made its value current, and the value before it is valid until %s. "+
			"Run it again after that, or end the old value now with `hizo rotation set` and `--grace 0s`, unless it was given out with an end date", attempt, clock(before.GetRetiresUnix()))}
	}
	s.noteRecipients(before)
	if before.GetAttempts() == attempt && before.GetStage() == "retiring" {
		return nil, &rotationFailedError{fmt.Sprintf("no new rotation began: rotation %d tries again now to end its old value: `hizo rotation status %s`", attempt, c.Secret)}
	}
	return asked, nil
}

// wait returns when the rotation is where --wait or --finished wants it. Until then it reports each step on standard
// error.
func (c *rotationRunCmd) wait(s *session, next func() (*hizov1.FollowRotationResponse, error, bool), attempt uint32) (*hizov1.Rotation, error) {
	state, failure := "", ""
	for {
		news, err, _ := next()
		if err != nil {
			return nil, err
		}
		r := news.GetRotation()
		underWay := r.GetVersion() != 0 && r.GetAttempts() == attempt
		if now := r.GetStage(); underWay && now != state {
			s.note("rotation %d: %s", attempt, now)
			state = now
		}
		if now := r.GetFailure(); now != "" && now != failure && r.GetTries() > 0 {
			s.note("rotation %d: %s", attempt, now)
			failure = now
		}
		if underWay && !c.Finished && (r.GetStage() == "promoted" || r.GetStage() == "retiring") {
			return r, nil
		}
		if !underWay && r.GetAttempts() >= attempt {
			return r, c.outcome(news.GetHistory(), attempt)
		}
	}
}

// rotationFailedError says why there is no new value.
type rotationFailedError struct{ text string }

func (e *rotationFailedError) Error() string { return e.text }

// outcome returns an error if a rotation that has ended did not make a new value current.
func (c *rotationRunCmd) outcome(h *hizov1.RotationHistoryResponse, attempt uint32) error {
	for _, a := range h.GetAttempts() {
		if a.GetNumber() == attempt && a.GetOutcome() == "finished" {
			return nil
		}
		if a.GetNumber() == attempt {
			return &rotationFailedError{fmt.Sprintf("rotation %d of %s was %s: %s", attempt, c.Secret, a.GetOutcome(), a.GetDetail())}
		}
	}
	return &rotationFailedError{fmt.Sprintf("the history no longer says how rotation %d ended: see `hizo audit search --resource %s`", attempt, c.Secret)}
}
