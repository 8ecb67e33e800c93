package fsm

import (
	"encoding/binary"
	"math"
	"strings"
)

// Apply deletes what has expired, by cluster time. At the end of every entry it deletes the oldest,
// up to a limit, so that no entry takes long. The limit grows with the entry, so that deleting
// keeps up with adding. All nodes delete the same objects at the same index.

func sweepLimit(records int) int { return 64 + 2*records }

// sweeps says from where on Apply looks for objects that have expired. Where nothing is due, Apply
// reads nothing. Otherwise it skips what was deleted before, which is slow to read over. The values
// may be too early, never too late. So they only save time.
type sweeps struct {
	expiry, requests int64  // ms
	lease            string // key of leasedue/
}

func (s *sweeps) lower(due sweeps) {
	s.expiry, s.requests, s.lease = min(s.expiry, due.expiry), min(s.requests, due.requests), min(s.lease, due.lease)
}

// setExpiry has an object deleted once cluster time has reached at.
func (t *tx) setExpiry(at int64, object string) {
	t.put(objExpiry(at, object), &marker{})
	t.due.expiry = min(t.due.expiry, at)
}

// clearExpiry takes back a setExpiry with the same time.
func (t *tx) clearExpiry(at int64, object string) { t.del(objExpiry(at, object)) }

// sweep drops up to limit objects that have expired, and as many requests that are too old to be
// remembered.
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

// dropExpired drops an object whose time is over.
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

// sweepKeys deletes committed keys that begin with prefix and then a time of width bytes. It
// deletes up to limit keys with a time of at most until, and calls drop for each. It returns a time
// that none of the remaining keys is before.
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
			continue // this entry has taken back the expiry, for example of a renewed token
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
		case *Enrolment:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *Link:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *JoinToken:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *Certificate:
			expected[name] = o.Expires
		case *consumer:
			expected[name] = o.expires() + millis(ConsumerRetention)
		case *SealedValueRevocation:
			if o.Expires != 0 {
				expected[name] = o.Expires
			}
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
