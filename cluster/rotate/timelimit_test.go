package rotate_test

import (
	"context"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/command"
	"github.com/hizo/hizo/cluster/target/webhook"
)

// A rotation finishes even if each call takes almost the longest timeout that the target accepts.
func TestCallsGetTheConfiguredTimeout(t *testing.T) {
	program := command.Program{Path: "/bin/true", Timeout: 10 * time.Minute, SameUser: os.Geteuid() != 0}
	if !program.SameUser {
		program.User = "nobody"
	}
	programs, err := command.New(map[string]command.Program{"mint": program})
	if err != nil {
		t.Fatal(err)
	}
	options := map[string]string{"command": "mint", "timeout_seconds": "120"}
	for limit, to := range map[time.Duration]target.Target{
		10 * time.Minute: programs, 2 * time.Minute: webhook.New(target.Guard{}),
	} {
		synctest.Test(t, func(t *testing.T) {
			w, s := newFixture(t), newAccount("first")
			s.fails = func(ctx context.Context, _ string, _ target.Attempt) (error, bool) {
				time.Sleep(limit - time.Second)
				return ctx.Err(), false
			}
			w.put("db", "password", "first")
			w.set("db", "account", nil)
			slow := timeLimited{s, to.(rotate.TimeLimited).TimeLimit(options)}
			defer w.elect(engine(map[string]target.Target{"account": slow}))()
			sleepUntil(time.Now().Add(time.Hour + 5*limit))
			w.finished(s)
		})
	}
}

type timeLimited struct {
	target.Target
	limit time.Duration
}

func (l timeLimited) TimeLimit(map[string]string) time.Duration { return l.limit }
