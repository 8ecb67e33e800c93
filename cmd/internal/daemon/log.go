// Package daemon keeps a long-running program from being stopped by a blocked log output or a stray
// signal. It provides a log writer that never blocks, and it handles signals that should not end
// the process.
//
// The package need not handle standard descriptors that are closed at startup, because the Go
// runtime opens /dev/null in their place.
package daemon

import (
	"bytes"
	"io"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc/grpclog"
)

const (
	maxQueued = 1 << 20 // bytes that wait for the output; beyond that, the oldest lines are dropped
	// flushStep is the duration of each of Flush's two waits. Flush first waits for all queued
	// lines. It then keeps only the newest lastLines bytes, and waits again.
	flushStep = time.Second
	lastLines = 4 << 10
)

// Log is the queue for this process's standard error. Call Log.Flush before the process exits.
var Log = NewQueue(os.Stderr)

// CaptureOutput sends the default loggers of packages log, slog and grpc to Log. It also makes a
// write to a broken pipe on standard output or standard error return EPIPE instead of ending the
// process. Call it before any goroutine uses gRPC.
func CaptureOutput() {
	// Catch the signal instead of ignoring it, because child processes inherit ignored signals.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	log.SetOutput(Log)
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, Log))
}

// CommandOutput returns a file for the output of helper commands, such as reload hooks. Its content
// goes to Log, so a blocked or closed standard error cannot make such a command fail. The file
// stays open for the life of the process.
var CommandOutput = sync.OnceValue(func() *os.File {
	r, w, err := os.Pipe()
	if err != nil {
		return os.Stderr
	}
	go func() { _, _ = io.Copy(Log, r) }()
	return w
})

// Queue is a writer for log lines that never blocks and never fails. A goroutine writes the queued
// lines to the output in order. A line is dropped if the queue (1 MiB) overflows or the output
// rejects the line. Before the next successful write, Queue writes a line that reports the number
// of dropped lines.
type Queue struct {
	// JSON selects the format of the notice about dropped lines: a JSON object if true, and text
	// otherwise.
	JSON atomic.Bool
	out  io.Writer

	mu      sync.Mutex
	lines   [][]byte
	size    int           // total bytes in lines
	idle    chan struct{} // closed when all lines have been handled; nil if there are none
	writing time.Time     // when the newest write to the output began
	dropped uint64

	reported uint64 // dropped lines that have been reported; used only by run
}

// NewQueue returns a queue that writes to out.
func NewQueue(out io.Writer) *Queue { return &Queue{out: out} }

// Write queues a copy of p, which should consist of whole lines.
func (q *Queue) Write(p []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.lines, q.size = append(q.lines, bytes.Clone(p)), q.size+len(p)
	q.trim(maxQueued)
	if q.idle == nil {
		q.idle, q.writing = make(chan struct{}), time.Now()
		go q.run()
	}
	return len(p), nil
}

// Dropped returns the number of lines dropped so far.
func (q *Queue) Dropped() uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.dropped
}

// Flush waits until the queued lines are written, for at most two seconds. After one second it
// drops all but the newest lines, so that a slow reader still gets a final error message. It
// returns at once if the output has already been blocked for two seconds.
func (q *Queue) Flush() {
	q.mu.Lock()
	idle, blocked := q.idle, time.Since(q.writing) >= 2*flushStep
	q.mu.Unlock()
	if idle == nil || blocked {
		return
	}
	for range 2 {
		select {
		case <-idle:
			return
		case <-time.After(flushStep):
		}
		q.mu.Lock()
		q.trim(lastLines)
		q.mu.Unlock()
	}
}

// trim drops the oldest lines until at most `limit` bytes remain, but keeps the newest line. The
// caller must hold q.mu.
func (q *Queue) trim(limit int) {
	for q.size > limit && len(q.lines) > 1 {
		q.dropped += countLines(q.pop())
	}
}

func (q *Queue) pop() []byte {
	line := q.lines[0]
	q.lines[0] = nil
	q.lines, q.size = q.lines[1:], q.size-len(line)
	return line
}

func countLines(p []byte) uint64 { return uint64(max(1, bytes.Count(p, []byte{'\n'}))) }

// run writes lines until the queue is empty.
func (q *Queue) run() {
	defer allowBackgroundWrites()()
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.lines) > 0 {
		line, dropped := q.pop(), q.dropped
		q.writing = time.Now()
		q.mu.Unlock()
		err := q.report(dropped)
		if err == nil {
			_, err = q.out.Write(line)
		}
		q.mu.Lock()
		if err != nil {
			q.dropped += countLines(line)
		}
	}
	close(q.idle)
	q.idle = nil
}

// report writes a notice with the number of lines dropped since the last notice. It does nothing if
// that number is zero.
func (q *Queue) report(dropped uint64) error {
	if dropped == q.reported {
		return nil
	}
	var line bytes.Buffer
	var handler slog.Handler = slog.NewTextHandler(&line, nil)
	if q.JSON.Load() {
		handler = slog.NewJSONHandler(&line, nil)
	}
	slog.New(handler).Warn("log lines were dropped, because standard error did not accept them", "lines",
		dropped-q.reported)
	_, err := q.out.Write(line.Bytes())
	if err == nil {
		q.reported = dropped
	}
	return err
}
