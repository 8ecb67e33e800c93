package issuer

import "time"

// probeInterval is the minimum time between two probes of an issuer whose last fetch succeeded.
const probeInterval = time.Minute

// Probe returns FetchFailure, and starts a fetch in the background if that result is old. So
// repeated calls notice an outage, and its end, even if nobody logs in. Probe does not block.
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
		// Keep r.begun, so that a probe does not delay the fetch for a login with a new key.
		begun := r.begun
		r.fetch(now)
		r.begun, r.probed = begun, now
	}
	return r.failure
}

// Probe is Issuer.Probe for the provider's discovery document and keys.
func (p *Provider) Probe() string { return p.verifier.Probe() }
