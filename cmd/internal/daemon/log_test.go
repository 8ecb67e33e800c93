package daemon

import (
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// output is a fake log destination. Its `before` hook runs before each write, and can delay the
// write or make it fail.
type output struct {
	before func() error
	mu     sync.Mutex
	text   strings.Builder
}

func (o *output) Write(p []byte) (int, error) {
	if err := o.before(); err != nil {
		return 0, err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// Each line is either written or counted as dropped, even if the output temporarily blocks or
// fails.
func TestEveryLineIsWrittenOrCounted(t *testing.T) {
	for name, fault := range map[string]func(repaired <-chan struct{}) error{
		"blocked": func(repaired <-chan struct{}) error { <-repaired; return nil },
		"failing": func(repaired <-chan struct{}) error {
			select {
			case <-repaired:
				return nil
			default:
				return syscall.ENOSPC
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const lines = 3000
				repaired := make(chan struct{})
				out := &output{before: func() error { return fault(repaired) }}
				q := NewQueue(out)
				for i := range lines - 1 {
					fmt.Fprintf(q, "line %01000d\n", i)
				}
				synctest.Wait()
				close(repaired)
				fmt.Fprintln(q, "line last")
				q.Flush()
				text := out.String()
				written, dropped := strings.Count("\n"+text, "\nline "), int(q.Dropped())
				if dropped == 0 || written+dropped != lines || !strings.HasSuffix(text, "line last\n") {
					t.Errorf("%d lines written and %d dropped, of %d", written, dropped, lines)
				}
				reported := 0
				for _, rest := range strings.Split(text, " lines=")[1:] {
					var n int
					_, _ = fmt.Sscan(rest, &n)
					reported += n
				}
				if reported != dropped {
					t.Errorf("%d of %d dropped lines are reported", reported, dropped)
				}
			})
		})
	}
}

func TestSlowReaderGetsTheLastLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &output{before: func() error { time.Sleep(70 * time.Millisecond); return nil }}
		q := NewQueue(out)
		for i := range 500 {
			fmt.Fprintf(q, "%01000d\n", i)
		}
		fmt.Fprintln(q, "fatal")
		q.Flush()
		if !strings.HasSuffix(out.String(), "fatal\n") {
			t.Error("the last line is missing")
		}
	})
}
