package starts

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
)

// Jobs run in separate worker processes. A single process would exceed its open file limit, and the
// jobs' goroutines would distort the latency measurements.

// workerArg is the argument that makes this scenario run as a worker.
const workerArg = "-worker"

// jobsPerWorker is low enough that each job can open four files, given a limit of 20,000 open files
// per process.
const jobsPerWorker = 4000

// order tells a worker to run the jobs numbered in the range [From, To).
type order struct {
	Target   target
	From, To int
	// Job i uses the source IP address with index Source + i%Sources.
	Source, Sources int
}

// outcome is a worker's message about one job.
type outcome struct {
	Error       string // empty if the job has started
	Connections int64  // connection attempts of the job
	Late        bool   // the job had already started, and failed afterward
}

// work is the main function of a worker process. It reads an `order` as JSON, and waits for a
// second JSON value as the signal to start all jobs. It then writes the jobs' outcomes until its
// input is closed.
func work(ctx context.Context, in io.Reader, out io.Writer) error {
	var o order
	decoder := json.NewDecoder(in)
	if err := decoder.Decode(&o); err != nil {
		return err
	}
	if err := decoder.Decode(new(any)); err != nil {
		return err
	}
	var mu sync.Mutex
	encoder := json.NewEncoder(out)
	send := func(result outcome, err error) {
		if err != nil {
			result.Error = err.Error()
		}
		mu.Lock()
		defer mu.Unlock()
		_ = encoder.Encode(result) // this fails only if the parent has stopped reading
	}
	for i := o.From; i < o.To; i++ {
		go func() {
			var connections atomic.Int64
			dial := dialFrom(o.Source + i%o.Sources)
			err := o.Target.start(ctx, i, func(ctx context.Context, addr string) (net.Conn, error) {
				connections.Add(1)
				return dial(ctx, addr)
			}, func(err error) { send(outcome{Late: true}, err) })
			send(outcome{Connections: connections.Load()}, err)
		}()
	}
	_, err := io.Copy(io.Discard, in)
	return err
}

// runJobs starts all given jobs at once, in worker processes. It calls begin() just before the jobs
// start, and each() once per outcome. It stops the workers when every job has started or failed.
func runJobs(ctx context.Context, all order, begin func(), each func(outcome)) error {
	var readers sync.WaitGroup
	defer readers.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	self, err := os.Executable()
	if err != nil {
		return err
	}
	outcomes := make(chan outcome)
	var inputs []*json.Encoder
	for from := all.From; from < all.To; from += jobsPerWorker {
		cmd := exec.CommandContext(ctx, self, "starts", workerArg)
		cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		in, err := cmd.StdinPipe()
		if err != nil {
			return err
		}
		out, err := cmd.StdoutPipe()
		if err != nil {
			return err
		}
		if err := cmd.Start(); err != nil {
			return err
		}
		readers.Go(func() {
			defer cmd.Wait()
			for decoder := json.NewDecoder(out); ctx.Err() == nil; {
				var o outcome
				if err := decoder.Decode(&o); err != nil {
					cancel(fmt.Errorf("read from a worker: %w", err))
					return
				}
				select {
				case outcomes <- o:
				case <-ctx.Done():
				}
			}
		})
		part, input := all, json.NewEncoder(in)
		part.From, part.To = from, min(from+jobsPerWorker, all.To)
		if err := input.Encode(part); err != nil {
			return err
		}
		inputs = append(inputs, input)
	}
	begin()
	for _, input := range inputs {
		if err := input.Encode("begin"); err != nil {
			return err
		}
	}
	for left := all.To - all.From; left > 0; {
		select {
		case o := <-outcomes:
			if each(o); !o.Late {
				left--
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
