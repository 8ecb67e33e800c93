package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/sockapi"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

const (
	// maxFollowed is the maximum number of secrets that the agent tracks for client processes. The
	// agent reports these secrets to the cluster as in use, along with up to 512 pipeline
	// variables. The total must stay within the cluster's limit for such a report.
	maxFollowed = 64
	// linger is how long a secret stays tracked after its last use. Starting to track a secret
	// writes audit records, so the delay keeps short-lived processes from flooding the audit log.
	linger = 5 * time.Minute
	// registerWait is how long the first request for a secret waits for the cluster to register
	// this host as a consumer.
	registerWait = 5 * time.Second
	noteAfter    = 2 * time.Second // how long an old version may be in use before the processes using it are reported
	noteEvery    = 10 * time.Second
)

// processes tracks which versions the processes of this host use, and reports the oldest version of
// each secret to the cluster.
type processes struct {
	secrets *secrets
	changed chan struct{} // wakes reportVersions

	mu       sync.Mutex
	all      map[processID]*process
	followed map[name.Resource]*followed
	// version of each secret that the cluster has last recorded as in use on this host
	known        map[string]uint32
	acknowledged chan struct{} // closed when the `known` map changes
}

// processID identifies a client process. It includes the user ID, so that one user cannot act for
// another user's process.
type processID struct {
	uid uint32
	id  string
}

// process is a client process that has opened a stream on the agent's socket, to be notified of new
// secret versions. The `holds` and `refetch` fields are guarded by processes.mu.
type process struct {
	pid    int // 0 if the process is in a PID namespace that the agent cannot see
	name   string
	end    context.CancelFunc
	wakeup chan struct{} // wakes the handler of the process's stream
	holds  map[name.Resource]hold
	// refetch holds the secrets that the process must fetch again, because the set of fields that
	// the agent may read has changed since the last notification.
	refetch map[name.Resource]bool
}

// hold records the oldest version of a secret that a process still uses.
type hold struct {
	Version uint32 `json:"version"`
	Note    string `json:"note"`
}

// followed is the state of a secret that the agent tracks because a process uses it or used it
// recently.
type followed struct {
	current   uint32
	since     time.Time // when the current version last changed
	rejection error     // denial of the last fetch, if any
	fields    []string  // sorted names of the fields of the last fetch
	held      time.Time // last time that a process was using the secret
	stop      context.CancelFunc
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

// register adds a process and returns a function that removes it. If a process reconnects with the
// same ID, register closes the earlier stream but remembers which secret versions the process uses.
func (ps *processes) register(id processID, p *process) (leave func()) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p.wakeup, p.holds = make(chan struct{}, 1), map[name.Resource]hold{}
	p.refetch = map[name.Resource]bool{}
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

// current returns the current version of each secret that p uses. It returns 0 as the version in
// two cases: while the cluster denies access to the secret, and one time after the set of readable
// fields has changed. In the second case, the 0 makes the process fetch the secret again.
func (ps *processes) current(p *process) map[string]uint32 {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	versions := map[string]uint32{}
	for secret := range p.holds {
		versions[secret.String()] = 0
		if f := ps.followed[secret]; f != nil && f.rejection == nil && !p.refetch[secret] {
			versions[secret.String()] = f.current
		}
	}
	if len(p.refetch) > 0 {
		clear(p.refetch)
		wake(p.wakeup)
	}
	return versions
}

// use records that a process uses a secret, and returns the secret's current value. h.Version is
// the oldest version that the process still uses. If h.Version is zero, it defaults to the version
// recorded earlier, or else to the current version.
func (ps *processes) use(
	ctx context.Context, id processID, secret name.Resource, h hold,
) (*hizov1.RevealResponse, error) {
	for {
		e, err := ps.secrets.get(ctx, name.Reference{Resource: secret}, true)
		if err != nil {
			return nil, err
		}
		ps.mu.Lock()
		// If the cache entry was invalidated while ps.mu was not held, fetch the secret again. The
		// agent may already have told the cluster that the entry's version is no longer in use.
		if e.Valid.Err() != nil {
			ps.mu.Unlock()
			continue
		}
		err = ps.hold(ps.all[id], secret, h, e.Value.GetVersion())
		ps.mu.Unlock()
		if err != nil {
			return nil, err
		}
		ps.awaitKnown(ctx, secret)
		return e.Value, nil
	}
}

// hold records the version of a secret that p uses. The caller must hold ps.mu.
func (ps *processes) hold(p *process, secret name.Resource, h hold, current uint32) error {
	switch {
	case p == nil:
		return errNoProcess
	// Reject a version that does not exist. Reporting it would make the cluster reject this host's
	// entire usage report.
	case h.Version > current:
		return sockapi.Invalid("%s has no version %d: name a version that the agent gave out", secret, h.Version)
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

// releaseHold records that a process no longer uses a secret.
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

// follow fetches a secret whenever it may have changed, and notifies the processes that use it.
func (ps *processes) follow(ctx context.Context, secret name.Resource, f *followed) {
	for {
		e, err := ps.secrets.get(ctx, name.Reference{Resource: secret}, true)
		if ctx.Err() != nil {
			return
		}
		if err == nil || client.IsDenial(err) {
			ps.mu.Lock()
			// A change of permissions can change which fields the agent receives, even if the
			// secret's version stays the same.
			fields := slices.Sorted(maps.Keys(e.Value.GetFields()))
			regranted := f.fields != nil && f.current == e.Value.GetVersion() && !slices.Equal(fields, f.fields)
			f.fields = fields
			if f.rejection = err; err == nil && f.current != e.Value.GetVersion() {
				f.current, f.since = e.Value.GetVersion(), time.Now()
			}
			for _, p := range ps.all {
				if _, holds := p.holds[secret]; holds {
					if regranted {
						p.refetch[secret] = true
					}
					wake(p.wakeup)
				}
			}
			ps.mu.Unlock()
			wake(ps.changed)
		}
		select {
		case <-e.Valid.Done():
		case <-ctx.Done():
			return
		}
	}
}

// reportVersions repeatedly passes the oldest version in use of each secret to the `report`
// callback, until ctx is done.
func (ps *processes) reportVersions(ctx context.Context, report func(map[string]uint32)) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for values.Sleep(ctx, 10*time.Millisecond) { // the delay batches a burst of new processes into one report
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

// closeDeadStreams closes the streams of processes that have exited. Such a stream stays open if a
// child process inherited its socket.
func (ps *processes) closeDeadStreams() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range ps.all {
		if p.pid > 0 && errors.Is(syscall.Kill(p.pid, 0), syscall.ESRCH) {
			p.end()
		}
	}
}

// oldest returns the oldest version in use of each tracked secret. It stops tracking secrets that
// have been unused for longer than the linger period.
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
		case client.IsReason(f.rejection, hizov1.ReasonPermissionDenied), client.IsReason(f.rejection,
			hizov1.ReasonNotFound):
			// Omit a secret that was deleted or is no longer accessible. Including it would make
			// the cluster reject the entire usage report.
		default:
			versions[secret.String()] = version
		}
	}
	return versions
}

// awaitKnown waits for the cluster to register this host as a consumer of the given secret. It
// gives up after registerWait.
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

// confirmingSource wraps a values.Source. When the cluster acknowledges a report of the secret
// versions in use, confirmingSource passes those versions to ps.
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
