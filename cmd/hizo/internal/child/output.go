//go:build unix

package child

import (
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cmd/hizo/internal/mask"
)

// drainAfter is how long to wait for more output after the child has exited. A process that the
// child left behind can keep the output open forever.
const drainAfter = 2 * time.Second

// outputs masks the output of a child and copies it to the output streams of this process.
type outputs struct {
	copies sync.WaitGroup
	read   atomic.Int64 // number of bytes read so far
	from   []*os.File
	to     []*os.File
}

// add registers a copy from this process's end of a pipe or PTY to an output stream. Copying begins
// when o.start is called.
func (o *outputs) add(from, to *os.File) {
	o.from, o.to = append(o.from, from), append(o.to, to)
}

// pipe creates a pipe whose content is copied to a stream, and returns the child's end.
func (o *outputs) pipe(to *os.File) (*os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	o.add(r, to)
	return w, nil
}

func (o *outputs) start(p *mask.Patterns) {
	for i, from := range o.from {
		masker := p.Masker(o.to[i])
		o.copies.Go(func() {
			// The copy stops with EIO when the PTY closes, or with EPIPE when our own output is
			// closed.
			_, _ = io.Copy(masker, io.TeeReader(from, (*counter)(&o.read)))
			_ = masker.Close()
			from.Close() // the child gets SIGPIPE if it writes again
		})
	}
}

// drain waits until all output is copied, or until no output has arrived for the drainAfter period.
func (o *outputs) drain() {
	drained := make(chan struct{})
	go func() { o.copies.Wait(); close(drained) }()
	tick := time.NewTicker(drainAfter)
	defer tick.Stop()
	for before := int64(-1); ; {
		select {
		case <-drained:
			return
		case <-tick.C:
			now := o.read.Load()
			if now == before {
				return
			}
			before = now
		}
	}
}

// counter is an io.Writer that counts the bytes written to it.
type counter atomic.Int64

func (c *counter) Write(b []byte) (int, error) {
	(*atomic.Int64)(c).Add(int64(len(b)))
	return len(b), nil
}

// close closes our ends of the pipes. It is used if the child failed to start.
func (o *outputs) close() {
	for _, f := range o.from {
		f.Close()
	}
}
