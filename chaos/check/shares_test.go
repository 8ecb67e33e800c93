package check

import (
	"testing"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/history"
)

func TestShares(t *testing.T) {
	changes := []history.Event{
		{Kind: history.Share, Token: "s", Call: 10, Return: 20, Outcome: history.OK},
		{Kind: history.Unshare, Token: "s", Call: 40, Return: 50, Outcome: history.Unknown},
		{Kind: history.Unshare, Token: "s", Call: 60, Return: 70, Outcome: history.OK},
	}
	for _, c := range []struct {
		call        time.Duration
		allow, deny bool // which results are correct
	}{{1, false, true}, {12, true, true}, {30, true, false}, {55, true, true}, {71, false, true}} {
		for _, allowed := range []bool{true, false} {
			use := history.Event{Client: ShareUser, Kind: history.Inject, Call: c.call, Return: c.call + 2, Outcome: history.OK}
			correct := c.allow
			if !allowed {
				use.Outcome, use.Reason, correct = history.No, hizov1.ReasonPermissionDenied, c.deny
			}
			if _, violations := Shares(append(changes[:3:3], use)); correct != (violations == nil) {
				t.Errorf("call at %d, allowed %t: %q", c.call, allowed, violations)
			}
		}
	}
}
