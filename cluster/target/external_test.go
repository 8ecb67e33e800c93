package target_test

import (
	"errors"
	"testing"

	"github.com/hizo/hizo/cluster/target"
)

func TestUsersCodeProvesThePresentValue(t *testing.T) {
	for _, valid := range []bool{true, false} {
		r := startReceiver(t, map[bool]string{true: "old-password-0123", false: "another"}[valid])
		p := newProgram(t, map[bool]string{true: `grep -q '"stage":"verify".*"new":{"key":"Y2FuYXJ5LW9sZA=="'`, false: "exit 65"}[valid], nil)
		for _, c := range []struct {
			to target.Target
			a  target.Attempt
		}{{target.NewWebhook(loopback), hookAttempt(r.config(r.port))}, {p.Target, commandAttempt()}} {
			c.a.New = nil
			if _, err := c.to.Stage(t.Context(), c.a); (err == nil) != valid || errors.Is(err, target.ErrPermanent) == valid {
				t.Errorf("%T, valid %t: %v", c.to, valid, err)
			}
			if found := c.to.(target.Rehearser).Rehearse(t.Context(), c.a).Findings; (found[0].Result == target.Fails) == valid || found[1].Result != target.Unchecked {
				t.Errorf("%T, valid %t: %v", c.to, valid, found)
			}
			c.a.Reset = true
			if _, err := c.to.Stage(t.Context(), c.a); err != nil {
				t.Errorf("%T, reset: %v", c.to, err)
			}
		}
		// A service that remembers its answers must not take the proof for the verification of the new value.
		if err := target.NewWebhook(loopback).Verify(t.Context(), hookAttempt(r.config(r.port))); err == nil {
			t.Error("a value that was never applied is valid")
		}
		r.mu.Lock()
		if len(r.requests) != 3 || r.requests[0].Header.Get("Idempotency-Key") == r.requests[2].Header.Get("Idempotency-Key") {
			t.Errorf("requests:\n%s", &r.log)
		}
		r.mu.Unlock()
	}
}
