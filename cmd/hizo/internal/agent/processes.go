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
	maxFollowed  = 64              // with the 512 variables of a pipeline, as many secrets as a consumer can have
	linger       = 5 * time.Minute // a secret stays followed without a process, so workers that come and go cost no records
	registerWait = 5 * time.Second // how long the first hold of a secret waits until the cluster knows of it
	noteAfter    = 2 * time.Second // of using an old version
	noteEvery    = 10 * time.Second
)

// processes sums up which versions the processes of this host use. The cluster hears the oldest one of each secret.
type processes struct {
	secrets *secrets
	changed chan struct{} // wakes sum

	mu       sync.Mutex
	all      map[processID]*process
	followed map[name.Resource]*followed
	known    map[string]uint32 // what the cluster has heard last
	heard    chan struct{}     // closed when known changes
}

// processID has the user in it, so no user can speak for the process of another one.
type processID struct {
	uid uint32
	id  string
}

// process is a process with an open stream. processes.mu guards holds.
type process struct {
	pid   int // 0: the process is in a PID namespace that the agent can't see
	name  string
	end   context.CancelFunc
	news  chan struct{} // wakes its stream
	holds map[name.Resource]hold
}

// hold is the oldest version of a secret that a process uses.
type hold struct {
	Version uint32 `json:"version"`
	Note    string `json:"note"`
}

// followed is a secret that a process holds, or has held lately.
type followed struct {
	current uint32
	since   time.Time // of current
	refusal error     // of the last fetch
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
		secrets: s, changed: make(chan struct{}, 1), heard: make(chan struct{}),
		all: map[processID]*process{}, followed: map[name.Resource]*followed{},
	}
}

func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// enter adds a process. It takes over the holds of an earlier stream with the same id.
func (ps *processes) enter(id processID, p *process) (leave func()) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p.news, p.holds = make(chan struct{}, 1), map[name.Resource]hold{}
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

// current returns the current version of each secret that a process holds, or 0 if the cluster refuses it.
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

// use sets the hold of a process, and returns the current value. If h has no version, the process keeps its hold, or begins to hold
// the returned value.
func (ps *processes) use(ctx context.Context, id processID, secret name.Resource, h hold) (*hizov1.RevealResponse, error) {
	for {
		e, err := ps.secrets.get(ctx, name.Reference{Resource: secret}, true)
		if err != nil {
			return nil, err
		}
		ps.mu.Lock()
		if e.valid.Err() != nil { // the cluster may have heard already that nobody uses this version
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

// hold is the part of use for which ps.mu is held.
func (ps *processes) hold(p *process, secret name.Resource, h hold, current uint32) error {
	switch {
	case p == nil:
		return errNoProcess
	case h.Version > current: // the cluster would refuse the report of the whole host
		return invalid("%s has no version %d: name a version that the agent gave out", secret, h.Version)
	case ps.followed[secret] == nil:
		if len(ps.followed) == maxFollowed {
			return errTooManyFollowed
		}
		ctx, stop := context.WithCancel(ps.secrets.life)
		ps.followed[secret] = &followed{current: current, since: time.Now(), held: time.Now(), stop: stop}
		go ps.follow(ctx, secret, ps.followed[secret])
	}
	if h.Version != 0 {
		p.holds[secret] = h
	} else if _, holds := p.holds[secret]; !holds {
		p.holds[secret] = hold{Version: current}
	}
	wake(p.news)
	wake(ps.changed)
	return nil
}

// done ends a hold.
func (ps *processes) done(id processID, secret name.Resource) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.all[id]
	if p == nil {
		return errNoProcess
	}
	delete(p.holds, secret)
	wake(p.news)
	wake(ps.changed)
	return nil
}

// follow fetches a secret whenever it may have changed, and tells the processes that hold it.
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
					wake(p.news)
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

// sum reports the oldest versions in use until ctx ends.
func (ps *processes) sum(ctx context.Context, report func(map[string]uint32)) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for values.Sleep(ctx, 10*time.Millisecond) { // one scan covers a burst of new processes
		select {
		case <-ps.changed:
		case <-tick.C:
			ps.endDead()
		case <-ctx.Done():
			return
		}
		report(ps.oldest())
	}
}

// endDead ends the streams of dead processes. Such a stream stays open if a child has inherited it.
func (ps *processes) endDead() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range ps.all {
		if p.pid > 0 && errors.Is(syscall.Kill(p.pid, 0), syscall.ESRCH) {
			p.end()
		}
	}
}

// oldest returns the oldest version in use of each followed secret. It stops following those that nobody has held for long.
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
		case client.IsReason(f.refusal, hizov1.ReasonPermissionDenied), client.IsReason(f.refusal, hizov1.ReasonNotFound):
			// With this secret, the cluster would refuse the report of all others.
		default:
			versions[secret.String()] = version
		}
	}
	return versions
}

// awaitKnown waits until rotations of a secret know of this host, at most for registerWait.
func (ps *processes) awaitKnown(ctx context.Context, secret name.Resource) {
	ctx, cancel := context.WithTimeout(ctx, registerWait)
	defer cancel()
	for {
		ps.mu.Lock()
		known, heard := ps.known[secret.String()] != 0, ps.heard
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

// confirming is a source that tells the processes what the cluster has heard.
type confirming struct {
	values.Source
	ps *processes
}

func (c confirming) Uses(ctx context.Context, versions map[string]uint32) error {
	if err := c.Source.Uses(ctx, versions); err != nil {
		return err
	}
	c.ps.mu.Lock()
	defer c.ps.mu.Unlock()
	close(c.ps.heard)
	c.ps.known, c.ps.heard = versions, make(chan struct{})
	return nil
}
