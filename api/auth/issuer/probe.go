package issuer

import "time"

// probeInterval is the minimum time between two probes of an issuer whose last fetch succeeded.
const probeInterval = time.Minute

// Probe returns why the last fetch of the issuer's keys failed, or "" (see FetchFailure). If that
// fetch was not recent, Probe starts a new one in the background, without waiting for it. Repeated
// calls therefore detect when an outage begins and ends, even if nobody logs in.
func (i *Issuer) Probe() string {
	r, ok := i.keys.(*remote)
	if !ok {
		return ""
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	now, interval := r.fetcher.clock(), probeInterval
	if r.failure != "" {
		interval = minInterval
	}
	if r.flight == nil && now.Sub(r.begun) >= interval && now.Sub(r.probed) >= interval {
		// Restore r.begun, the start time of the last fetch, so that a probe does not count against
		// the rate limit on fetches. A login with a new key can then still trigger a fetch at once.
		begun := r.begun
		r.fetch(now)
		r.begun, r.probed = begun, now
	}
	return r.failure
}

// Probe is like Issuer.Probe: it returns why the last fetch of the provider's discovery document
// and keys failed, or "".
func (p *Provider) Probe() string { return p.verifier.Probe() }
