package lease

import (
	"testing"
	"testing/synctest"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
)

func TestIssuesOfOneRoleTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := issueQueue{roles: map[string]*roleQueue{}}
		var running []func()
		enter := func(role string) {
			t.Helper()
			leave, err := q.enter(t.Context(), role)
			if err != nil {
				t.Fatal(err)
			}
			running = append(running, leave)
		}
		for range maxIssuing {
			enter("ml/busy")
		}
		enter("ml/other")
		if _, err := q.enter(t.Context(), "ml/busy"); err == nil || apierror.From(err).Reason != hizov1.ReasonRateLimited {
			t.Fatalf("one call too many: %v", err)
		}
		go running[0]()
		enter("ml/busy")
		for _, leave := range running[1:] {
			leave()
		}
		if synctest.Wait(); len(q.roles) != 0 {
			t.Errorf("%d idle roles are remembered", len(q.roles))
		}
	})
}
