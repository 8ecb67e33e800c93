package issuer

import (
	"context"
	"time"
)

const (
	// probeInterval is the minimum time between two probes of an issuer whose last fetch succeeded.
	probeInterval = time.Minute
	// probeWait is how long after the start of a fetch Probe.Result still waits for it. It counts
	// from the start, so that a fetch that hangs does not delay every caller.
	probeWait = time.Second
	// recentFor is how long the result of a fetch is reported while the next fetch is running.
	recentFor = probeInterval + fetchTimeout
)

// Probe is a test of whether an issuer's keys can be fetched. The zero value always succeeds.
type Probe struct {
	remote *remote
	flight <-chan struct{} // nil if no fetch was running
	until  time.Time       // when to stop waiting for flight
}

// Probe starts a fetch of the issuer's keys in the background, unless the last fetch was recent.
// Repeated probes therefore detect when an outage begins and ends, even if nobody logs in.
func (i *Issuer) Probe() Probe {
	r, ok := i.keys.(*remote)
	if !ok {
		return Probe{}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	now, interval := r.fetcher.clock(), probeInterval
	if r.failure != "" {
		interval = minInterval
	}
	if r.flight == nil && now.Sub(r.begun).Abs() >= interval && now.Sub(r.probed).Abs() >= interval {
		// Restore r.begun, the start time of the last fetch, so that a probe does not count against
		// the rate limit on fetches. A login with a new key can then still trigger a fetch at once.
		begun := r.begun
		r.fetch(now)
		r.begun, r.probed = begun, now
	}
	return Probe{remote: r, flight: r.flight, until: r.flightBegun.Add(probeWait)}
}

// Probe is like Issuer.Probe, for the provider's discovery document and keys.
func (p *Provider) Probe() Probe { return p.verifier.Probe() }

// Result returns why the keys cannot be fetched, or "" (see FetchFailure). It waits for a running
// fetch until that fetch is a second old. If the fetch is still running and there is no result from
// the last two minutes, Result returns "" and false.
func (p Probe) Result(ctx context.Context) (failure string, known bool) {
	r := p.remote
	if r == nil {
		return "", true
	}
	if p.flight != nil {
		select {
		case <-p.flight:
		case <-time.After(time.Until(p.until)):
		case <-ctx.Done():
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.flight != nil && r.fetcher.clock().Sub(r.checked).Abs() >= recentFor {
		return "", false
	}
	return r.failure, true
}
