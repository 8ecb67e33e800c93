package fsm

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"github.com/hizo/hizo/crypto/identity"
)

// Cluster time is the time that everything expires by. An entry carries the leader's clock, and
// moves cluster time by MaxClockStep at most: one wrong clock would otherwise expire everything
// permanently. ClockJump moves it further, and ClockCorrect sets it back. Both need what the clocks
// of a majority of the voters show, signed by their HSM keys.

// Tick advances cluster time and runs expiry while the log is idle. Every other entry does both as
// well.
type Tick struct{}

// ClockJump lets cluster time move more than MaxClockStep at once, up to a time that a majority of
// the voters has reached.
type ClockJump struct {
	To       int64 // Unix milliseconds
	Readings []ClockReading
}

// ClockCorrect sets cluster time back to a time that a majority of the voters has not passed. It
// first removes everything that had expired by the wrong time, so that nothing expired becomes
// valid again.
type ClockCorrect struct{ Readings []ClockReading }

// ClockReading is one node's signed clock.
type ClockReading struct {
	Node      string
	Time      int64 // Unix milliseconds
	Signature []byte
}

// ClockState returns what makes a reading fresh: the index of the last correction and cluster time,
// 8 bytes each. A node signs its own state with its clock, and Apply accepts the reading only in
// that state. No state returns once cluster time has moved, so a leader can't keep readings for
// later.
func (s *Store) ClockState() []byte {
	m, _ := read[clockMark](s, ObjClock) // before the time: a correction in between then gives a state that is over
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

// MajorityTime returns the latest time that a majority of the given number of voters has reached, and
// false if there are too few readings.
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

// ObjVoters names the voters of Raft's configuration, as of the last change that has applied.
const ObjVoters = "voters"

// voters is that object. It exists from Genesis on.
type voters struct {
	IDs     []string
	Changed uint64
}

func (o *voters) changed() uint64 { return o.Changed }

// putVoters stores the first voters: at genesis, and when one node continues alone.
func (t *tx) putVoters(ids ...string) {
	t.put(ObjVoters, &voters{IDs: ids, Changed: t.index})
}

// ObjClock is the key of the object that records the last correction of cluster time.
const ObjClock = "clock"

// clockMark is that object. Times are Unix milliseconds.
type clockMark struct {
	Latest    int64 // the latest cluster time that there was
	Changed   uint64
	Corrected int64 // what cluster time was set to last
}

// lastCorrection returns the last correction of cluster time, or zeros.
func (t *tx) lastCorrection() clockMark {
	if m := find[clockMark](t, ObjClock); m != nil {
		return *m
	}
	return clockMark{}
}

// oldestRequestTime returns the time up to which request ids may have been forgotten. After a correction,
// that includes ids from before it that were forgotten by the wrong time.
func (t *tx) oldestRequestTime() int64 {
	oldest := t.time - millis(RequestRetention)
	if m := find[clockMark](t, ObjClock); m != nil {
		oldest = max(oldest, min(m.Latest-millis(RequestRetention), m.Corrected))
	}
	return oldest
}

func (*Tick) apply(*tx) outcome { return done() }

// apply moves cluster time on. Only the first record of an entry may, so that an entry has one
// time.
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

// verifyReadings checks readings, and returns the time that a majority of the voters has reached.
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
		if !slices.Contains(known.IDs, m.ID) || identity.Verify(m.Key, r.Message(t.cluster().ID, state), r.Signature) != nil {
			return 0, false
		}
	}
	return MajorityTime(readings, len(known.IDs))
}

// setTime sets the entry's time. Cluster time does not go back here, and moves by MaxClockStep at
// most.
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

// recheckEntryTime accepts the time of the entry, if its first record was a ClockJump that made it
// possible.
func (t *tx) recheckEntryTime() {
	if t.timeTooFar && t.proposed <= t.time+millis(MaxClockStep) {
		t.timeTooFar = false
		t.time = max(t.time, t.proposed)
	}
}

// millis converts a duration to milliseconds.
func millis[D ~int64](d D) int64 { return int64(d) / 1e6 }

// Setting cluster time back must bring nothing back. Stored credentials that have ended are
// dropped. Sealed values and assertions are not stored, and Apply has forgotten that they were
// revoked or used when they expired. So pipelines and issuers keep a mark of what is over.

// apply sets cluster time back. Only the first record of an entry may, as with ClockJump.
func (b *ClockCorrect) apply(t *tx) outcome {
	if !t.first {
		return reject(CodeClock)
	}
	now, ok := t.verifyReadings(b.Readings)
	if ok {
		// The earliest time that a majority has not passed. A majority has "reached" whatever early
		// time one of them names.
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
		t.del(ObjAccess) // operators approve again
	}
	t.unconfirmSinkChanges()
	t.put(ObjClock, &clockMark{Latest: max(t.time, t.lastCorrection().Latest), Corrected: now, Changed: t.index})
	t.time = now
	return done()
}

// dropExpiredCredentials drops the credentials that have ended and are still stored, to tell those who use them
// late. With an earlier cluster time they would be good again.
func (t *tx) dropExpiredCredentials() {
	var ended []string
	for k := range t.s.keys(prefixExpiry, prefixExpiry) {
		var expires int64
		switch o := t.lookup(string(k[len(prefixExpiry)+8:])).(type) {
		case *storedToken:
			expires = o.Token.Expires
		case *SecretID:
			expires = o.Expires
		case *Enrolment:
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

// dropFutureLogins ends the logins that began ahead of now: they would last longer than was granted. It
// also drops stale consumers, because rotations would wait for them again.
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

// requeueLeases moves the next tries of ended leases back with cluster time. Otherwise their users
// would stay at the servers until the wrong time has come.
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

// KeyMark records what had expired for one pipeline key when cluster time was set back.
type KeyMark struct {
	ID []byte
	// the latest cluster time that the key has seen, Unix milliseconds; values that expire by then
	// stay expired
	Latest int64
	Ended  bool // the key had stopped opening values
}

// pipelineMark has the keys that a pipeline had at the last correction. It stands beside the
// pipeline, because Apply can't make the pipeline's MAC.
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

// KeyMark returns the mark of a pipeline's key. It is zero if cluster time was not set back since
// the key was made.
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
			next.Keys = append(next.Keys, KeyMark{ID: k.ID, Latest: max(old.Latest, t.time), Ended: old.Ended || k.Until != 0 && k.Until <= t.time})
		}
		t.put(name, next)
		t.accept()
	}
}

// issuerMark says up to which time of issue the one-time assertions of an issuer were used. Times
// are Unix milliseconds by the issuer's clock, which may have been as wrong as the cluster's.
type issuerMark struct {
	Newest    int64 // of all that have logged in
	Forgotten int64 // Newest at the last correction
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

// admitAssertion notes the use of a one-time assertion. It returns false if the assertion may have
// been used, and forgotten, before cluster time was set back.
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
