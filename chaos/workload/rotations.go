package workload

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/chaos/testbed"
)

const (
	rotated     = "rotated"  // path of the rotated secret
	rotatedUser = "training" // Redis user whose password is rotated
)

// setupRotation creates a Redis user, and configures the cluster to rotate that user's password.
func (w *Workload) setupRotation(ctx context.Context, c *client.Client) error {
	if w.Redis == nil {
		return nil
	}
	first, err := w.Redis.SetUpRotation(ctx, c, Vault, rotated, rotatedUser)
	w.canary(w.Redis.Password)
	w.canary(first)
	return err
}

// rotations starts rotations in a loop.
func (w *Workload) rotations(ctx context.Context) {
	if w.Redis == nil {
		return
	}
	c := w.admin()
	defer c.Close()
	for ctx.Err() == nil {
		// Also exercise dry runs, which must not change the secret or leave an extra password in
		// Redis. Ignore the result here, because the final checks detect both problems.
		try, done := context.WithTimeout(ctx, callTimeout)
		_, _ = c.Rotations().DryRun(try, &hizov1.RotationRequest{Vault: Vault, Path: rotated})
		done()
		e := history.Event{
			Client: "rotator", Kind: history.Rotate, Key: Vault + "/" + rotated, Request: client.NewRequestID(),
		}
		e = w.record(ctx, e, func(ctx context.Context, e *history.Event) error {
			r, err := c.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: Vault, Path: rotated})
			e.Version = r.GetAttempt()
			return err
		})
		w.awaitIdle(ctx, c, 10*time.Second)
		pause(ctx, e)
	}
}

// logins repeatedly reads the rotated secret and logs in to Redis with it, as an application would.
// The current value must work throughout a rotation, even if the leader changes.
func (w *Workload) logins(ctx context.Context) {
	if w.Redis == nil {
		return
	}
	c := w.admin()
	defer c.Close()
	current := func(e history.Event) (history.Event, string) {
		call, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		r, err := c.Secrets().Reveal(call, &hizov1.RevealRequest{Vault: Vault, Path: rotated})
		e = outcome(e, err)
		e.Version, e.Audit = r.GetVersion(), r.GetAuditSequence()
		return e, string(r.GetFields()["password"])
	}
	for ctx.Err() == nil {
		e, password := current(w.Record.Begin(history.Event{
			Client: "login", Principal: asAdmin, Kind: history.RotatedLogin, Key: Vault + "/" + rotated,
		}))
		if e.Outcome == history.OK {
			w.canary(password)
			if err := w.Redis.Login(ctx, rotatedUser, password); err != nil &&
				strings.HasPrefix(err.Error(), "WRONGPASS") {
				// The login may have failed only because the password was rotated after it was
				// read. Count the failure only if the version that was read is still current.
				if again, _ := current(e); again.Outcome == history.OK && again.Version == e.Version {
					e.Reason = "REFUSED"
				}
			}
		}
		w.Record.End(e)
		pause(ctx, e)
		testbed.Sleep(ctx, 20*time.Millisecond)
	}
}

func (w *Workload) awaitIdle(ctx context.Context, c *client.Client, limit time.Duration) bool {
	for deadline := time.Now().Add(limit); ctx.Err() == nil && time.Now().Before(deadline); {
		call, cancel := context.WithTimeout(ctx, callTimeout)
		r, err := c.Rotations().Get(call, &hizov1.GetRotationRequest{Vault: Vault, Path: rotated})
		cancel()
		if err == nil && r.GetStage() == "idle" {
			return true
		}
		testbed.Sleep(ctx, 100*time.Millisecond)
	}
	return false
}

// CheckRotations checks the rotations after the faults have ended. Every rotation must have
// finished exactly once. The secret's current value must have been a valid Redis password at all
// times, and must now be the user's only password.
func (w *Workload) CheckRotations(ctx context.Context, events []history.Event) (violations []string) {
	if w.Redis == nil {
		return nil
	}
	bad := func(format string, args ...any) {
		violations = append(violations, "rotation: "+fmt.Sprintf(format, args...))
	}
	c := w.admin()
	defer c.Close()
	limit := time.Minute
	if slices.ContainsFunc(events, func(e history.Event) bool { return e.Reason == hizov1.ReasonDiskFull }) {
		limit += 5 * time.Minute // rotations wait that long after full disks, so that jobs can catch up
	}
	if !w.awaitIdle(ctx, c, limit) {
		r, err := c.Rotations().Get(ctx, &hizov1.GetRotationRequest{Vault: Vault, Path: rotated})
		bad("%v after the last fault it is at %q (%s, %v)", limit, r.GetStage(), r.GetFailure(), err)
		return violations
	}
	list, err := c.Rotations().History(ctx, &hizov1.RotationRequest{Vault: Vault, Path: rotated})
	if err != nil {
		bad("no history: %v", err)
		return violations
	}
	seen := map[uint32]int{}
	for _, a := range list.GetAttempts() {
		if seen[a.GetNumber()]++; seen[a.GetNumber()] > 1 {
			bad("attempt %d ended twice", a.GetNumber())
		}
		if a.GetOutcome() == "dropped" {
			bad("attempt %d found no way back: %s", a.GetNumber(), a.GetDetail())
		}
	}
	oldest := ^uint32(0)
	for n := range seen {
		oldest = min(oldest, n)
	}
	for _, e := range events { // the cluster lists only recent attempts, so older ones cannot be checked
		if e.Kind == history.Rotate && e.Outcome == history.OK && e.Version >= oldest && seen[e.Version] == 0 {
			bad("attempt %d was acknowledged and never ended", e.Version)
		}
		if e.Kind == history.RotatedLogin && e.Reason == "REFUSED" {
			bad("version %d was current, and did not log in (call %d)", e.Version, e.ID)
		}
	}
	value, err := c.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: Vault, Path: rotated})
	if err != nil {
		bad("the current value: %v", err)
		return violations
	}
	password := string(value.GetFields()["password"])
	if err := w.Redis.Login(ctx, rotatedUser, password); err != nil {
		bad("the current value (version %d) does not log in: %v", value.GetVersion(), err)
	}
	hash := sha256.Sum256([]byte(password))
	known, err := w.Redis.Passwords(ctx, rotatedUser)
	if err != nil || len(known) != 1 || known[0] != hex.EncodeToString(hash[:]) {
		bad("Redis knows %d passwords of the user, not only the current one (%v)", len(known), err)
	}
	return violations
}
