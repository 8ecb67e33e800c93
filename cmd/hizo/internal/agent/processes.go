package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

const (
	maxFollowed = 64 // with a pipeline's 512 variables, this adds up to a consumer's limit of secrets
	// how long an unused secret stays followed, so that short-lived workers cause no audit records
	linger       = 5 * time.Minute
	registerWait = 5 * time.Second // how long the first hold of a secret waits for the cluster's acknowledgment
	noteAfter    = 2 * time.Second // how long an old version is in use before its holders are reported
	noteEvery    = 10 * time.Second
)

// processes tracks which versions the processes of this host use, and reports the oldest version of
// each secret to the cluster.
type processes struct {
	secrets *secrets
	changed chan struct{} // wakes reportVersions

	mu           sync.Mutex
	all          map[processID]*process
	followed     map[name.Resource]*followed
	known        map[string]uint32 // versions that the cluster last acknowledged
	acknowledged chan struct{}     // closed when known changes
}

// processID includes the user, so that no user can act for another user's process.
type processID struct {
	uid uint32
	id  string
}

// process is a process with an open stream. processes.mu guards holds.
type process struct {
	pid    int // 0: the process is in a PID namespace that the agent can't see
	name   string
	end    context.CancelFunc
	wakeup chan struct{} // wakes its stream
	holds  map[name.Resource]hold
}

// hold is the oldest version of a secret that a process uses.
type hold struct {
	Version uint32 `json:"version"`
	Note    string `json:"note"`
}

// followed is a secret that a process holds or recently held.
type followed struct {
	current uint32
	since   time.Time // when current last changed
	refusal error     // permanent error of the last fetch, if any
	held    time.Time // when a process was last seen to hold it
	stop    context.CancelFunc
}

var (
	errNoProcess = &client.Error{Reason: hizov1.ReasonConflict,
		Message: "the agent does not know this process: open GET /v1/processes/ID and keep it open"}
	errTooManyFollowed = &client.Error{Reason: hizov1.ReasonLimit,
		Message: fmt.Sprintf("the processes of one agent follow at most %d secrets: start another agent", maxFollowed)}
)

func newProcesses(s *secrets) *processes {
	return &processes{
		secrets: s, changed: make(chan struct{}, 1), acknowledged: make(chan struct{}),
		all: map[processID]*process{}, followed: map[name.Resource]*followed{},
	}
}

func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// register registers a process. The process inherits the holds of an earlier stream with the same
// ID.
func (ps *processes) register(id processID, p *process) (leave func()) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p.wakeup, p.holds = make(chan struct{}, 1), map[name.Resource]hold{}
	if before := ps.all[id]; before != nil {
		p.holds = before.holds
		before.end()
	}
	ps.all[id] = p
	return func() {
		ps.mu.Lock()
		defer ps.mu.Unlock()
		if ps.all[id] == p {
			delete(ps.all, id)
			wake(ps.changed)
		}
	}
}

// current returns the current version of each secret that a process holds, or 0 if the cluster
// denies it.
func (ps *processes) current(p *process) map[string]uint32 {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	versions := map[string]uint32{}
	for secret := range p.holds {
		versions[secret.String()] = 0
		if f := ps.followed[secret]; f != nil && f.refusal == nil {
			versions[secret.String()] = f.current
		}
	}
	return versions
}

// use records that a process holds a secret, and returns the current value. If h has no version,
// the process keeps its existing hold, or starts to hold the returned version.
func (ps *processes) use(
	ctx context.Context, id processID, secret name.Resource, h hold,
) (*hizov1.RevealResponse, error) {
	for {
		e, err := ps.secrets.get(ctx, name.Reference{Resource: secret}, true)
		if err != nil {
			return nil, err
		}
		ps.mu.Lock()
		if e.valid.Err() != nil { // this version may already have been reported as unused
			ps.mu.Unlock()
			continue
		}
		err = ps.hold(ps.all[id], secret, h, e.value.GetVersion())
		ps.mu.Unlock()
		if err != nil {
			return nil, err
		}
		ps.awaitKnown(ctx, secret)
		return e.value, nil
	}
}

// hold is the part of use that runs with ps.mu held.
func (ps *processes) hold(p *process, secret name.Resource, h hold, current uint32) error {
	switch {
	case p == nil:
		return errNoProcess
	case h.Version > current: // the cluster would reject the report of the whole host
		return invalid("%s has no version %d: name a version that the agent gave out", secret, h.Version)
	case ps.followed[secret] == nil:
		if len(ps.followed) == maxFollowed {
			return errTooManyFollowed
		}
		ctx, stop := context.WithCancel(ps.secrets.baseCtx)
		ps.followed[secret] = &followed{current: current, since: time.Now(), held: time.Now(), stop: stop}
		go ps.follow(ctx, secret, ps.followed[secret])
	}
	if h.Version != 0 {
		p.holds[secret] = h
	} else if _, holds := p.holds[secret]; !holds {
		p.holds[secret] = hold{Version: current}
	}
	wake(p.wakeup)
	wake(ps.changed)
	return nil
}

// releaseHold releases a process's hold on a secret.
func (ps *processes) releaseHold(id processID, secret name.Resource) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.all[id]
	if p == nil {
		return errNoProcess
	}
	delete(p.holds, secret)
	wake(p.wakeup)
	wake(ps.changed)
	return nil
}

// follow fetches a secret whenever it may have changed, and notifies the processes that hold it.
func (ps *processes) follow(ctx context.Context, secret name.Resource, f *followed) {
	for {
		e, err := ps.secrets.get(ctx, name.Reference{Resource: secret}, true)
		if ctx.Err() != nil {
			return
		}
		if err == nil || refused(err) {
			ps.mu.Lock()
			if f.refusal = err; err == nil && f.current != e.value.GetVersion() {
				f.current, f.since = e.value.GetVersion(), time.Now()
			}
			for _, p := range ps.all {
				if _, holds := p.holds[secret]; holds {
					wake(p.wakeup)
				}
			}
			ps.mu.Unlock()
			wake(ps.changed)
		}
		select {
		case <-e.valid.Done():
		case <-ctx.Done():
			return
		}
	}
}

// reportVersions reports the oldest versions in use until ctx is done.
func (ps *processes) reportVersions(ctx context.Context, report func(map[string]uint32)) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for values.Sleep(ctx, 10*time.Millisecond) { // one scan covers a burst of new processes
		select {
		case <-ps.changed:
		case <-tick.C:
			ps.closeDeadStreams()
		case <-ctx.Done():
			return
		}
		report(ps.oldest())
	}
}

// closeDeadStreams closes the streams of dead processes. Such a stream stays open if a child has
// inherited it.
func (ps *processes) closeDeadStreams() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range ps.all {
		if p.pid > 0 && errors.Is(syscall.Kill(p.pid, 0), syscall.ESRCH) {
			p.end()
		}
	}
}

// oldest returns the oldest version in use of each followed secret. It stops following secrets that
// have been unused for longer than linger.
func (ps *processes) oldest() map[string]uint32 {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	versions, now := map[string]uint32{}, time.Now()
	for secret, f := range ps.followed {
		version := f.current
		for _, p := range ps.all {
			if h, holds := p.holds[secret]; holds {
				version, f.held = min(version, h.Version), now
			}
		}
		switch {
		case now.Sub(f.held) > linger:
			f.stop()
			delete(ps.followed, secret)
		case client.IsReason(f.refusal, hizov1.ReasonPermissionDenied), client.IsReason(f.refusal,
			hizov1.ReasonNotFound):
			// Omit this secret, or the cluster would reject the whole report.
		default:
			versions[secret.String()] = version
		}
	}
	return versions
}

// awaitKnown waits up to registerWait for the cluster to register this host as a consumer of
// secret.
func (ps *processes) awaitKnown(ctx context.Context, secret name.Resource) {
	ctx, cancel := context.WithTimeout(ctx, registerWait)
	defer cancel()
	for {
		ps.mu.Lock()
		known, heard := ps.known[secret.String()] != 0, ps.acknowledged
		ps.mu.Unlock()
		if known {
			return
		}
		select {
		case <-heard:
		case <-ctx.Done():
			return
		}
	}
}

// confirmingSource is a source that passes the cluster's acknowledgments on to processes.
type confirmingSource struct {
	values.Source
	ps *processes
}

func (c confirmingSource) Uses(ctx context.Context, versions map[string]uint32) error {
	if err := c.Source.Uses(ctx, versions); err != nil {
		return err
	}
	c.ps.mu.Lock()
	defer c.ps.mu.Unlock()
	close(c.ps.acknowledged)
	c.ps.known, c.ps.acknowledged = versions, make(chan struct{})
	return nil
}
