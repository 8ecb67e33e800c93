package leaks

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/term"
)

const (
	progressEvery = 200 * time.Millisecond
	progressWidth = 30
)

// progress draws a progress bar on a terminal. A scan that is faster than progressEvery shows none.
type progress struct {
	out         io.Writer // nil without a terminal
	start       time.Time
	total, done atomic.Int64 // bytes
	drawn       atomic.Int64 // time of the last drawing since start, in units of progressEvery
}

func newProgress(f *os.File) *progress {
	p := &progress{start: time.Now()}
	if term.IsTerminal(int(f.Fd())) && os.Getenv("TERM") != "dumb" {
		p.out = f
	}
	return p
}

func (p *progress) advance(n int64) {
	done := p.done.Add(n)
	now := int64(time.Since(p.start) / progressEvery)
	if last := p.drawn.Load(); p.out == nil || now <= last || !p.drawn.CompareAndSwap(last, now) {
		return
	}
	total := max(p.total.Load(), done, 1)
	fmt.Fprintf(p.out, "\r[%-*s] %3d%%  %s of %s\x1b[K", progressWidth, strings.Repeat("=", int(done*progressWidth/total)),
		done*100/total, formatBytes(done), formatBytes(total))
}

func (p *progress) clear() {
	if p.drawn.Load() > 0 {
		fmt.Fprint(p.out, "\r\x1b[K")
	}
}

func formatBytes(n int64) string {
	size, unit := float64(n), ""
	for _, larger := range []string{"kB", "MB", "GB", "TB"} {
		if size >= 1000 {
			size, unit = size/1000, larger
		}
	}
	if unit == "" {
		return fmt.Sprintf("%d B", n)
	}
	return fmt.Sprintf("%.1f %s", size, unit)
}
