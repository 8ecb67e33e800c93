package fsm

import (
	"strings"
)

// sweepLimit returns how many expired objects Apply may delete after a Raft entry with the given
// number of records. The limit grows with the number of records, so that deletion keeps up with
// insertion.

func sweepLimit(records int) int { return 64 + 2*records }

// The `sweeps` type holds the database keys at which the next scans for expired objects start. With
// these keys, Apply can skip a scan when nothing has expired, and a scan need not step over the
// tombstones of deleted keys. A key that is too low is harmless, and only makes the scan slower.
type sweeps struct{ expiry, requests, lease string }

// lower ensures that the next scans find a key that was just written.
func (s *sweeps) lower(key string) {
	switch {
	case strings.HasPrefix(key, prefixExpiry):
		s.expiry = min(s.expiry, key)
	case strings.HasPrefix(key, prefixRequest):
		s.requests = min(s.requests, key)
	case strings.HasPrefix(key, prefixLeaseDue):
		s.lease = min(s.lease, key)
	}
}

// sweep deletes two groups of expired data: stored objects, and the request results that are kept
// to detect retries. It deletes at most `limit` items from each group.
func (t *tx) sweep(limit int) {
	t.sweepKeys(prefixExpiry, &t.s.sweeps.expiry, objExpiry(t.time+1, ""), limit, func(key string) {
		t.dropExpired(key[len(prefixExpiry)+8:])
	})
	oldest := be64(uint64(max(0, t.time-millis(RequestRetention))))[2:] // as at the start of a request ID
	t.sweepKeys(prefixRequest, &t.s.sweeps.requests, prefixRequest+string(oldest), limit, t.del)
}

// dropExpired deletes an expired object.
func (t *tx) dropExpired(name string) {
	if strings.HasPrefix(name, prefixConsumer) {
		if c := find[consumer](t, name); c != nil {
			t.keepAsRecipient(c)
			t.dropConsumer(c)
		}
		return
	}
	switch kindOf(name).object.(type) {
	case *SecretID, *Certificate, *JoinToken:
		t.deleteWithOrigin(name)
	default:
		t.del(name)
	}
}

// sweepKeys calls `drop` for up to `limit` committed keys with the given prefix in [*from, end). It
// then sets *from to the first key that remains.
func (t *tx) sweepKeys(prefix string, from *string, end string, limit int, drop func(key string)) {
	if *from >= end {
		return
	}
	for k := range t.s.keys(prefix, *from) {
		key := string(k)
		if key >= end || limit == 0 {
			*from = key
			return
		}
		limit--
		if o, touched := t.overlay[key]; touched && o == nil {
			continue // an earlier command in this Raft entry, such as a token renewal, canceled the expiry
		}
		drop(key)
		t.accept()
	}
	*from = string(prefixEnd(prefix))
}

const prefixExpiry = "expiry/"

func objExpiry(at int64, object string) string {
	return prefixExpiry + string(be64(uint64(at))) + object
}
