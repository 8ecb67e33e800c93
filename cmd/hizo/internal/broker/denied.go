package broker

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/proxy"
)

const (
	maxDenied     = 1000 // different denied requests that an upstream remembers; each has at most 211 bytes
	deniedPerNote = 20
)

// denials holds the requests that were denied since the last report because the upstream's "allow"
// option does not list them.
type denials struct {
	requests map[string]bool // "METHOD PATH"
	unlisted int             // number of requests that did not fit into the map
}

// recordDenial remembers the request if err is a *proxy.NotAllowedError.
func (u *upstream) recordDenial(err error) {
	denied, ok := errors.AsType[*proxy.NotAllowedError](err)
	if !ok {
		return
	}
	u.b.mu.Lock()
	defer u.b.mu.Unlock()
	switch d := &u.denials; {
	case d.requests == nil:
		d.requests = map[string]bool{denied.Request: true}
	case len(d.requests) < maxDenied:
		d.requests[denied.Request] = true
	case !d.requests[denied.Request]:
		d.unlisted++
	}
}

// ReportDenials reports, through Config.Note, the requests that were denied since its last call. It
// formats them in the syntax of the "allow" option. Close also calls it.
//
// Without this summary, users could miss denials: many clients hide a 403 or stop at the first one,
// and reportFailure is rate-limited.
func (b *Broker) ReportDenials() {
	all := map[string]denials{}
	b.mu.Lock()
	for n, u := range b.upstreams {
		all[n.String()], u.denials = u.denials, denials{}
	}
	b.mu.Unlock()
	for _, n := range slices.Sorted(maps.Keys(all)) {
		for some := range slices.Chunk(slices.Sorted(maps.Keys(all[n].requests)), deniedPerNote) {
			b.cfg.Note("hizo: the option allow of %s denied these requests: %s", n, strings.Join(some, ", "))
		}
		if all[n].unlisted > 0 {
			b.cfg.Note("hizo: the option allow of %s denied %d more requests", n, all[n].unlisted)
		}
	}
}
