package replica

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// While a member is down, Raft repeats its log messages. The repeats are rate-limited, and other
// messages still appear.
func TestRaftLogIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		log := raftLogger(slog.New(slog.NewTextHandler(&out, nil)), "raft")
		for i := range 600 { // 600 iterations simulate ten minutes
			for range 5 {
				log.Error("failed to heartbeat to", "peer", "n2", "error",
					errors.New("read: port "+strings.Repeat("1", i%7)))
			}
			if i == 300 {
				log.Warn("something else")
			}
			time.Sleep(time.Second)
		}
		if n := strings.Count(out.String(), "failed to heartbeat to: peer=n2 error="); n < 10 || n > 10*maxRepeats {
			t.Errorf("said %d times in ten minutes", n)
		}
		if n := strings.Count(out.String(), `level=WARN msg="raft: something else"`); n != 1 {
			t.Errorf("something else was said %d times", n)
		}
	})
}
