package rotation

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

func TestOnlyARevokedValueIsCalledRevoked(t *testing.T) {
	for _, c := range []struct {
		target, actions, text string
		ok                    bool
	}{
		{"postgresql", "", "is revoked", true},
		{"generated", "", "no server", true},
		{"command", "", "can't check", true},
		{"webhook", "", "can't check", true},
		{"webhook", "apply,retire", "can't check", true},
		{"webhook", "apply,verify", "was not revoked", false},
	} {
		text, ok := revocation(&hizov1.Rotation{Target: c.target, Options: map[string]string{"actions": c.actions}})
		if ok != c.ok || !strings.Contains(text, c.text) {
			t.Errorf("%s %s: %q, %v", c.target, c.actions, text, ok)
		}
	}
}

func TestNowFollowsTheAttemptAfterAnAbandonedOne(t *testing.T) {
	stderr, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
	if err != nil {
		t.Fatal(err)
	}
	defer stderr.Close()
	for _, outcome := range []string{"finished", "abandoned"} {
		first, second := &hizov1.Attempt{Number: 1, Outcome: "abandoned"}, &hizov1.Attempt{Number: 2, Outcome: outcome}
		updates := []*hizov1.FollowRotationResponse{{
			Rotation: &hizov1.Rotation{Attempts: 1, Stage: "requested"},
			History:  &hizov1.RotationHistoryResponse{Attempts: []*hizov1.Attempt{first}},
		}, {
			Rotation: &hizov1.Rotation{Attempts: 2, Stage: "idle"},
			History:  &hizov1.RotationHistoryResponse{Attempts: []*hizov1.Attempt{second, first}},
		}}
		for skipped := range updates { // a client can miss intermediate states
			rest := updates[skipped:]
			next := func() (update *hizov1.FollowRotationResponse, _ error, _ bool) {
				update, rest = rest[0], rest[1:]
				return update, nil, true
			}
			_, last, err := (&runCmd{Now: true, Finished: true}).wait(&cli.Session{Stderr: stderr}, next, 1)
			if last != 2 || (err == nil) != (outcome == "finished") {
				t.Errorf("%s: attempt %d, %v", outcome, last, err)
			}
		}
	}
}
