//go:build unix

package child

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hizo/hizo/cmd/hizo/internal/mask"
	"github.com/hizo/hizo/cmd/internal/daemon"
)

// drainAfter is how long to wait for more output after the child has exited. The limit is needed
// because a surviving descendant of the child can keep the output open forever.
const drainAfter = 2 * time.Second

// maxBuffered is the most output, in bytes, that an exited child can have left in its two pipes
// (see pipe-max-size in pipe(7)).
const maxBuffered = 2 << 20

// outputs masks the output of a child and copies it to the output streams of this process.
type outputs struct {
	copies sync.WaitGroup
	read   atomic.Int64 // number of bytes read so far
	from   []*os.File
	to     []*os.File

	writing     atomic.Int32 // number of writes to the output streams that are in progress
	terminating atomic.Bool  // whether a signal or Child.Stop has asked the job to end
	lost        atomic.Bool  // whether output could not be written
}

// add registers `from`, this process's end of a pipe or PTY, to be copied to the output stream
// `to`. Copying begins when o.start is called.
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

func (o *outputs) start(masks *mask.Set) {
	for i, from := range o.from {
		o.copies.Go(func() {
			// The copy stops with EIO when the PTY closes, or with EPIPE when our own output is
			// closed.
			_ = masks.Copy(stream{o, o.to[i]}, io.TeeReader(from, (*counter)(&o.read)))
			from.Close() // the child gets SIGPIPE if it writes again
		})
	}
}

// stream writes masked output to an output stream of this process. Writes block while that output
// stream blocks, so the child gets the same backpressure as if it wrote there directly.
type stream struct {
	outputs *outputs
	to      *os.File
}

func (s stream) Write(p []byte) (int, error) {
	s.outputs.writing.Add(1)
	defer s.outputs.writing.Add(-1)
	n, err := s.to.Write(p)
	for errors.Is(err, syscall.EAGAIN) { // another process has made the stream nonblocking
		time.Sleep(groupPoll)
		var more int
		more, err = s.to.Write(p[n:])
		n += more
	}
	if err == nil || errors.Is(err, syscall.EPIPE) {
		return n, err
	}
	s.outputs.reportLoss(err)
	// The child writes to a pipe or PTY, so it cannot be told about a full disk, a closed terminal
	// or a similar error. Drop the data and keep copying. Returning the error would close the pipe
	// or PTY and kill the child with SIGPIPE or SIGHUP, whereas the error itself would not have.
	return len(p), nil
}

// reportLoss records that some of the child's output was lost. On the first call, it also prints
// the cause.
func (o *outputs) reportLoss(why error) {
	if !o.lost.Swap(true) {
		fmt.Fprintf(daemon.Log, "hizo: some output of the command is lost: %v\n", why)
	}
}

// drain waits until all output is copied, or until no output has arrived for the drainAfter period.
// While a write to this process's own output is blocked, drain keeps waiting indefinitely. That
// stops being the case once a signal has asked the job to terminate.
//
// Once `abandoned` returns true, drain waits only for the output that is already buffered, even if
// a descendant of the child keeps writing. Copying continues after drain has returned.
func (o *outputs) drain(abandoned func() bool) {
	drained := make(chan struct{})
	go func() { o.copies.Wait(); close(drained) }()
	tick := time.NewTicker(drainAfter)
	defer tick.Stop()
	limit := int64(math.MaxInt64) // value of o.read at which the buffered output has been read
	for before, wasBlocked := int64(-1), true; ; {
		select {
		case <-drained:
			return
		case <-tick.C:
			now, blocked := o.read.Load(), o.writing.Load() > 0
			keepsUp := !blocked && !wasBlocked
			if abandoned() {
				if limit = min(limit, now+maxBuffered); keepsUp || now > limit {
					return
				}
			}
			switch {
			case now != before:
				before = now
			case keepsUp:
				return
			case blocked && o.terminating.Load():
				o.reportLoss(errors.New("the command was asked to end, and the output is not being read"))
				return
			}
			wasBlocked = blocked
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
