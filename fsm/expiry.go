package fsm

import (
	"encoding/binary"
	"math"
	"strings"
)

// sweepLimit returns how many expired objects Apply may delete after a Raft entry with the given
// number of records. The limit grows with the number of records, so that deletion keeps up with
// insertion.

func sweepLimit(records int) int { return 64 + 2*records }

// The `sweeps` type holds the start positions for the next scans for expired objects. With these
// positions, Apply can skip a scan when nothing has expired, and a scan need not step over the
// tombstones of deleted keys. A position that is too early is harmless, and only makes the scan
// slower.
type sweeps struct {
	expiry, requests int64  // cluster times in Unix milliseconds
	lease            string // database key at which the scan of "leasedue/" starts
}

func (s *sweeps) lower(due sweeps) {
	s.expiry, s.requests, s.lease = min(s.expiry, due.expiry), min(s.requests, due.requests), min(s.lease, due.lease)
}

// setExpiry schedules the deletion of an object at the given cluster time.
func (t *tx) setExpiry(at int64, object string) {
	t.put(objExpiry(at, object), &marker{})
	t.due.expiry = min(t.due.expiry, at)
}

// clearExpiry cancels the deletion that setExpiry scheduled with the same arguments.
func (t *tx) clearExpiry(at int64, object string) { t.del(objExpiry(at, object)) }

// sweep deletes two groups of expired data: stored objects, and the request results that are kept
// to detect retries. It deletes at most `limit` items from each group.
func (t *tx) sweep(limit int) {
	if t.s.sweeps.expiry <= t.time {
		t.s.sweeps.expiry = t.sweepKeys(prefixExpiry, t.s.sweeps.expiry, 8, t.time, limit, func(key string) {
			t.dropExpired(key[len(prefixExpiry)+8:])
		})
	}
	if oldest := t.time - millis(RequestRetention); t.s.sweeps.requests < oldest {
		t.s.sweeps.requests = t.sweepKeys(prefixRequest, t.s.sweeps.requests, 6, oldest-1, limit, func(string) {})
	}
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

// sweepKeys deletes up to `limit` committed keys whose time is at or before `until`, and calls
// `drop` for each key. The scan starts at the time `from`. A key consists of `prefix`, a big-endian
// time of `width` bytes, and a suffix. The result is a lower bound on the times of the remaining
// keys.
func (t *tx) sweepKeys(prefix string, from int64, width int, until int64, limit int, drop func(key string)) int64 {
	lower := binary.BigEndian.AppendUint64([]byte(prefix), uint64(max(from, 0))<<(8*(8-width)))[:len(prefix)+width]
	for k := range t.s.keys(prefix, string(lower)) {
		key := string(k)
		var number [8]byte
		copy(number[8-width:], key[len(prefix):])
		at := int64(binary.BigEndian.Uint64(number[:]))
		if at > until || limit == 0 {
			return at
		}
		limit--
		if o, touched := t.overlay[key]; touched && o == nil {
			continue // an earlier command in this Raft entry, such as a token renewal, canceled the expiry
		}
		t.del(key)
		drop(key)
		t.accept()
	}
	return math.MaxInt64
}

const prefixExpiry = "expiry/"

func objExpiry(at int64, object string) string {
	return prefixExpiry + string(be64(uint64(at))) + object
}

// checkExpiryIndex checks that the expiry index has every object that expires, and nothing else.
func (v *verifier) checkExpiryIndex() {
	expected := map[string]int64{}
	for name, o := range v.objects {
		switch o := o.(type) {
		case *storedToken:
			expected[name] = o.deleteAt()
		case *SecretID:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *Enrollment:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *Link:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *JoinToken:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *Certificate:
			expected[name] = o.Expires
		case *consumer:
			expected[name] = o.expires() + millis(ConsumerRetention)
		case *EncryptedVariableRevocation:
			if o.Expires != 0 {
				expected[name] = o.Expires
			}
		case *consumerCall:
			expected[name] = o.Expires
		case *storedRequester:
			expected[name] = o.Expires
		case *assertion:
			expected[name] = o.Expires
		}
	}
	for name, at := range expected {
		if v.expiry[name] != at {
			v.reportf("%q expires at %d, and the expiry index says %d", name, at, v.expiry[name])
		}
	}
	for name := range v.expiry {
		if _, ok := expected[name]; !ok {
			v.reportf("the expiry index holds %q, which is not there", name)
		}
	}
}
