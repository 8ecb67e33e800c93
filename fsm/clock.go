package fsm

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"github.com/hizo/hizo/crypto/identity"
)

// Cluster time is the replicated clock that determines all expiry. Each entry carries the leader's
// clock and advances cluster time by at most MaxClockStep, so that one wrong clock cannot expire
// everything. ClockJump advances it further, and ClockCorrect sets it back. Both require clock
// readings from a majority of the voters, signed with their HSM keys.

// Tick advances cluster time and deletes expired objects while the cluster is idle. Every other
// entry does both as well.
type Tick struct{}

// ClockJump advances cluster time by more than MaxClockStep, up to a time that the clocks of a
// majority of the voters have reached.
type ClockJump struct {
	To       int64 // Unix milliseconds
	Readings []ClockReading
}

// ClockCorrect sets cluster time back to a time that a majority of the voters has not passed. It
// first deletes everything that expired under the wrong time, so that nothing becomes valid again.
type ClockCorrect struct{ Readings []ClockReading }

// ClockReading is a signed reading of one node's clock.
type ClockReading struct {
	Node      string
	Time      int64 // Unix milliseconds
	Signature []byte
}

// ClockState returns the value that protects clock readings against replay: the index of the last
// correction and cluster time, 8 big-endian bytes each. A node signs it together with its clock,
// and Apply accepts the reading only while the value is unchanged. It never repeats once cluster
// time has moved.
func (s *Store) ClockState() []byte {
	// Read the mark before the time, so that a concurrent correction makes the result stale.
	m, _ := read[clockMark](s, ObjClock)
	return clockState(m.Changed, s.Time())
}

func clockState(corrected uint64, now int64) []byte {
	return append(be64(corrected), be64(uint64(now))...)
}

// Message returns the bytes that the node signs. state is the node's Store.ClockState, or empty if
// the reading only serves to compare clocks.
func (r ClockReading) Message(cluster [16]byte, state []byte) []byte {
	fields := [][]byte{[]byte("hizo/clock/v1"), cluster[:], []byte(r.Node), be64(uint64(r.Time))}
	if len(state) > 0 {
		fields = append(fields, state)
	}
	var b []byte
	for _, field := range fields {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(field))), field...)
	}
	return b
}

// MajorityTime returns the latest time that the clocks of a majority have reached, given the number
// of voters. It returns false if there are too few readings.
func MajorityTime(readings []ClockReading, voters int) (int64, bool) {
	majority := voters/2 + 1
	if len(readings) < majority {
		return 0, false
	}
	return sortedTimes(readings)[len(readings)-majority], true
}

func sortedTimes(readings []ClockReading) []int64 {
	times := make([]int64, len(readings))
	for i, r := range readings {
		times[i] = r.Time
	}
	slices.Sort(times)
	return times
}

// ObjVoters is the key of the list of voters in the last applied Raft configuration.
const ObjVoters = "voters"

// voters is stored under ObjVoters, from Genesis on.
type voters struct {
	IDs     []string
	Changed uint64
}

func (o *voters) changed() uint64 { return o.Changed }

// putVoters sets the voters at genesis, and after a restore or recovery.
func (t *tx) putVoters(ids ...string) {
	t.put(ObjVoters, &voters{IDs: ids, Changed: t.index})
}

// ObjClock is the key of the object that records the last correction of cluster time.
const ObjClock = "clock"

// clockMark is stored under ObjClock. Times are Unix milliseconds.
type clockMark struct {
	Latest    int64 // the highest cluster time before any correction
	Changed   uint64
	Corrected int64 // the target time of the last correction
}

// lastCorrection returns the last correction of cluster time, or the zero value if there was none.
func (t *tx) lastCorrection() clockMark {
	if m := find[clockMark](t, ObjClock); m != nil {
		return *m
	}
	return clockMark{}
}

// oldestRequestTime returns the time before which stored request results may have been deleted.
// That includes results deleted early because cluster time was wrong before a correction.
func (t *tx) oldestRequestTime() int64 {
	oldest := t.time - millis(RequestRetention)
	if m := find[clockMark](t, ObjClock); m != nil {
		oldest = max(oldest, min(m.Latest-millis(RequestRetention), m.Corrected))
	}
	return oldest
}

func (*Tick) apply(*tx) outcome { return done() }

// apply advances cluster time. It must be the first record of its entry, so that all records of an
// entry see the same time.
func (b *ClockJump) apply(t *tx) outcome {
	if !t.first {
		return reject(CodeClock)
	}
	if b.To <= 0 || b.To > math.MaxInt64/4 {
		return reject(CodeInvalid)
	}
	if now, ok := t.verifyReadings(b.Readings); !ok || b.To > now {
		return reject(CodeInvalid)
	}
	t.time = max(t.time, b.To)
	return done()
}

// verifyReadings verifies signed clock readings, and returns the latest time that a majority of the
// voters' clocks have reached.
func (t *tx) verifyReadings(readings []ClockReading) (int64, bool) {
	known := find[voters](t, ObjVoters)
	state := clockState(t.lastCorrection().Changed, t.s.time)
	named := make(map[string]bool, len(readings))
	for _, r := range readings {
		m := find[Member](t, ObjMember(r.Node))
		if m == nil || !m.Approved || named[m.ID] {
			return 0, false
		}
		named[m.ID] = true
		if !slices.Contains(known.IDs, m.ID) ||
			identity.Verify(m.Key, r.Message(t.cluster().ID, state), r.Signature) != nil {
			return 0, false
		}
	}
	return MajorityTime(readings, len(known.IDs))
}

// setTime sets the entry's time. Cluster time never decreases here, and advances by at most
// MaxClockStep.
func (t *tx) setTime(proposed int64) {
	t.proposed = proposed
	if t.cluster() == nil {
		t.time = max(proposed, 0)
		return
	}
	if proposed > t.time+millis(MaxClockStep) {
		t.timeTooFar = true
		return
	}
	t.time = max(t.time, proposed)
}

// recheckEntryTime accepts the entry's time if a ClockJump in its first record has brought it
// within range.
func (t *tx) recheckEntryTime() {
	if t.timeTooFar && t.proposed <= t.time+millis(MaxClockStep) {
		t.timeTooFar = false
		t.time = max(t.time, t.proposed)
	}
}

// millis converts a duration to milliseconds.
func millis[D ~int64](d D) int64 { return int64(d) / 1e6 }

// Setting cluster time back must not revive anything that has expired. Expired credentials are
// deleted from the state. Encrypted variables and login assertions are not stored, and the records
// of their revocation or use are deleted when they expire. For those, pipelines and issuers keep a
// high-water mark of the time instead.

// apply sets cluster time back. Like ClockJump, it must be the first record of its entry.
func (b *ClockCorrect) apply(t *tx) outcome {
	if !t.first {
		return reject(CodeClock)
	}
	now, ok := t.verifyReadings(b.Readings)
	if ok {
		// Use the earliest time that a majority has not passed. With MajorityTime, a single slow
		// clock could determine the result.
		now = sortedTimes(b.Readings)[len(find[voters](t, ObjVoters).IDs)/2]
	}
	if !ok || now <= 0 {
		return reject(CodeInvalid)
	}
	if now >= t.time {
		return reject(CodeConflict)
	}
	t.sweep(math.MaxInt)
	t.sweepLeases(math.MaxInt)
	t.dropExpiredCredentials()
	t.dropFutureLogins(now)
	t.requeueLeases(now)
	t.markPipelines()
	t.markIssuers()
	t.put(objClockBefore(t.index), new(t.lastCorrection()))
	if a := find[Access](t, ObjAccess); a != nil && len(a.Approvals) > 0 {
		t.del(ObjAccess) // key holders must approve break-glass access again
	}
	t.unconfirmSinkChanges()
	t.put(ObjClock, &clockMark{Latest: max(t.time, t.lastCorrection().Latest), Corrected: now, Changed: t.index})
	t.time = now
	return done()
}

// dropExpiredCredentials deletes the expired credentials that are retained only for error messages.
// They would become valid again under an earlier cluster time.
func (t *tx) dropExpiredCredentials() {
	var ended []string
	for k := range t.s.keys(prefixExpiry, prefixExpiry) {
		var expires int64
		switch o := t.lookup(string(k[len(prefixExpiry)+8:])).(type) {
		case *storedToken:
			expires = o.Token.Expires
		case *SecretID:
			expires = o.Expires
		case *Enrollment:
			expires = o.Expires
		case *JoinToken:
			expires = o.Expires
		default:
			continue
		}
		if expires <= t.time {
			ended = append(ended, string(k))
		}
	}
	for _, key := range ended {
		t.del(key)
		t.dropExpired(key[len(prefixExpiry)+8:])
		t.accept()
	}
}

// dropFutureLogins revokes tokens whose issue time is after the corrected time, because they would
// outlive their TTL. It also deletes stale consumers, which would otherwise block rotations again.
func (t *tx) dropFutureLogins(now int64) {
	for _, o := range all[storedToken](t, ObjToken(nil)) {
		if o.Token.Issued > now+millis(MaxClockStep) {
			t.dropToken(o.Token.Hash)
			t.accept()
		}
	}
	for _, c := range all[consumer](t, prefixConsumer) {
		if c.expires() <= t.time {
			t.dropConsumer(c)
			t.accept()
		}
	}
}

// requeueLeases shifts the retry times of revoked leases back along with cluster time. Otherwise
// their database users would not be dropped until the wrong time is reached.
func (t *tx) requeueLeases(now int64) {
	for _, key := range slices.Collect(t.names(prefixLeaseQueue, "")) {
		have := find[Lease](t, ObjLease([16]byte([]byte(key[len(key)-16:]))))
		if have == nil || have.NextTry <= now {
			continue
		}
		l := *have
		l.NextTry, l.Changed = now+max(0, l.NextTry-t.time), t.index
		t.del(key)
		t.put(objLeaseQueue(l.Server, l.NextTry, l.ID), &marker{})
		t.put(ObjLease(l.ID), &l)
		t.accept()
	}
}

// KeyMark is a high-water mark for one pipeline key. It keeps encrypted variables expired after
// cluster time is set back.
type KeyMark struct {
	ID []byte
	// Latest is the highest cluster time during the key's lifetime, in Unix milliseconds. Encrypted
	// variables that expire by then stay expired.
	Latest int64
	Ended  bool // the key itself had expired
}

// pipelineMark holds the KeyMarks of a pipeline's keys as of the last clock correction. It is a
// separate object because Apply cannot recompute the pipeline's MAC.
type pipelineMark struct{ Keys []KeyMark }

func objPipelineMark(vault, name string) string { return "pipelinemark/" + vault + "/" + name }

func (m *pipelineMark) key(id []byte) KeyMark {
	if m != nil {
		for _, k := range m.Keys {
			if bytes.Equal(k.ID, id) {
				return k
			}
		}
	}
	return KeyMark{}
}

// KeyMark returns the high-water mark of a pipeline key. It returns the zero value if cluster time
// was not set back since the key was created.
func (s *Store) KeyMark(vault, pipeline string, id []byte) KeyMark {
	m, _ := read[pipelineMark](s, objPipelineMark(vault, pipeline))
	return m.key(id)
}

func (t *tx) markPipelines() {
	for _, p := range all[Pipeline](t, "pipeline/") {
		name := objPipelineMark(p.Vault, p.Name)
		have, next := find[pipelineMark](t, name), &pipelineMark{}
		for _, k := range p.Keys {
			old := have.key(k.ID)
			next.Keys = append(next.Keys, KeyMark{
				ID: k.ID, Latest: max(old.Latest, t.time), Ended: old.Ended || k.Until != 0 && k.Until <= t.time,
			})
		}
		t.put(name, next)
		t.accept()
	}
}

// issuerMark tracks the latest issue time among the single-use assertions of one issuer that were
// used to log in. Times are Unix milliseconds by the issuer's clock, which may also have been
// wrong.
type issuerMark struct {
	Newest    int64 // latest issue time of any used assertion
	Forgotten int64 // value of Newest at the last clock correction
}

func objIssuerMark(name string) string { return "issuermark/" + name }

func (t *tx) issuerMark(name string) issuerMark {
	if m := find[issuerMark](t, objIssuerMark(name)); m != nil {
		return *m
	}
	return issuerMark{}
}

func (t *tx) markIssuers() {
	for _, i := range all[Issuer](t, ObjIssuer("")) {
		if m := t.issuerMark(i.Name); m.Forgotten < m.Newest {
			m.Forgotten = m.Newest
			t.put(objIssuerMark(i.Name), &m)
		}
	}
}

// admitAssertion records the use of a single-use assertion. It returns false if the record of an
// earlier use may have been deleted before cluster time was set back.
func (t *tx) admitAssertion(b *Login) bool {
	clock, m := t.lastCorrection(), t.issuerMark(b.Token.Issuer)
	if b.AssertionExpires <= clock.Latest && b.AssertionIssued <= max(clock.Corrected, m.Forgotten) {
		return false
	}
	if b.AssertionIssued > m.Newest {
		m.Newest = b.AssertionIssued
		t.put(objIssuerMark(b.Token.Issuer), &m)
	}
	return true
}
