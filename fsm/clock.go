package fsm

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"github.com/hizo/hizo/crypto/identity"
)

// Cluster time is the replicated clock that determines all expiry. Each Raft entry carries the
// leader's clock and advances cluster time by at most MaxClockStep, so that one wrong clock cannot
// expire everything. The ClockJump command makes a larger step, and ClockCorrect sets cluster time
// back. Both commands need clock readings that a majority of the voters have signed with their HSM
// keys.

// Tick is an empty command that keeps cluster time advancing while the cluster is idle. Like any
// other Raft entry, its entry also triggers the deletion of expired objects.
type Tick struct{}

// ClockJump advances cluster time by more than MaxClockStep, up to a time that the clocks of a
// majority of the voters have reached.
type ClockJump struct {
	To       int64 // Unix milliseconds
	Readings []ClockReading
}

// ClockCorrect is the command that sets cluster time back after it has run ahead of real time. The
// clocks of a majority of the voters must be at or before the new time. The command first deletes
// everything that expired under the wrong time, so that setting the time back cannot make those
// objects valid again.
type ClockCorrect struct{ Readings []ClockReading }

// ClockReading is a signed reading of one node's clock.
type ClockReading struct {
	Node      string
	Time      int64 // Unix milliseconds
	Signature []byte
}

// ClockState returns a value that prevents the replay of clock readings. A node signs the value
// together with its reading, and Apply accepts the reading only while the value is still current.
// The value is the Raft index of the last clock correction followed by the cluster time, as 8
// big-endian bytes each. Once the value has changed, it never returns to an earlier value.
func (s *Store) ClockState() []byte {
	// Read the last clock correction before reading the time. If a new correction happens between
	// the two reads, the result is only out of date, which is harmless.
	m, _ := read[clockMark](s, ObjClock)
	return clockState(m.Changed, s.Time())
}

func clockState(corrected uint64, now int64) []byte {
	return append(be64(corrected), be64(uint64(now))...)
}

// Message returns the bytes that the node signs for this reading. The `state` argument is the
// result of Store.ClockState, or empty for a reading that will not be used to change cluster time.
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

// MajorityTime returns the latest time that a majority of the voters' clocks have reached. The
// `voters` argument is the total number of voters. It returns false if there are too few readings.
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

// ObjVoters is the database key of the list of voters in the last applied Raft configuration.
const ObjVoters = "voters"

// voters lists the IDs of the Raft voters. It is stored under ObjVoters, and exists from the
// cluster's creation on.
type voters struct {
	IDs     []string
	Changed uint64
}

func (o *voters) changed() uint64 { return o.Changed }

// putVoters stores the list of Raft voters. It is called when the cluster is created, restored or
// recovered.
func (t *tx) putVoters(ids ...string) {
	t.put(ObjVoters, &voters{IDs: ids, Changed: t.index})
}

// ObjClock is the database key of the object that records the last correction of cluster time.
const ObjClock = "clock"

// clockMark describes the most recent clock correction, which set cluster time back. It is stored
// under ObjClock. Times are Unix milliseconds.
type clockMark struct {
	// Latest is the highest value that cluster time had just before any correction.
	Latest    int64
	Changed   uint64
	Corrected int64 // the time to which the last correction set the clock
}

// lastCorrection returns the last correction of cluster time, or the zero value if there was none.
func (t *tx) lastCorrection() clockMark { return valueOf[clockMark](t, ObjClock) }

// oldestRequestTime returns the creation time of the oldest request whose retries can still be
// detected. Detecting a retry needs the stored result of the original request. Results are normally
// deleted after RequestRetention. They are deleted early if cluster time ran ahead of real time.
func (t *tx) oldestRequestTime() int64 {
	oldest := t.time - millis(RequestRetention)
	if m := find[clockMark](t, ObjClock); m != nil {
		oldest = max(oldest, min(m.Latest-millis(RequestRetention), m.Corrected))
	}
	return oldest
}

func (*Tick) apply(*tx) outcome { return done() }

// apply advances cluster time. A ClockJump must be the first command in its Raft entry, so that all
// commands in the entry see the same time.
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

// setTime sets the cluster time for the current Raft entry from the time that the leader proposed.
// It never moves the time back, and advances it by at most MaxClockStep.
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

// recheckEntryTime repeats the check that the current Raft entry's proposed time is at most
// MaxClockStep ahead of cluster time. The result can change if a ClockJump command at the start of
// the entry has advanced cluster time.
func (t *tx) recheckEntryTime() {
	if t.timeTooFar && t.proposed <= t.time+millis(MaxClockStep) {
		t.timeTooFar = false
		t.time = max(t.time, t.proposed)
	}
}

// millis converts a duration to milliseconds.
func millis[D ~int64](d D) int64 { return int64(d) / 1e6 }

// Setting cluster time back must not make expired credentials valid again. For credentials that the
// cluster stores, it is enough to delete the expired ones first.
//
// Encrypted variables and login assertions cannot be deleted, because clients hold them. The
// cluster remembers that they were revoked or used only until they expire. So each pipeline and
// each assertion issuer stores the highest time reached so far, and expiry is also checked against
// that time.

// apply sets cluster time back. Like ClockJump, a ClockCorrect must be the first command in its
// Raft entry.
func (b *ClockCorrect) apply(t *tx) outcome {
	if !t.first {
		return reject(CodeClock)
	}
	now, ok := t.verifyReadings(b.Readings)
	if ok {
		// Choose the earliest time such that a majority of the voters' clocks are at or before it.
		// The result of MajorityTime is unsuitable here, because it could let a single slow clock
		// set the time back.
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
		t.del(ObjAccess) // discard pending approvals of break-glass access; key holders must give them again
	}
	t.unconfirmSinkChanges()
	t.put(ObjClock, &clockMark{Latest: max(t.time, t.lastCorrection().Latest), Corrected: now, Changed: t.index})
	t.time = now
	return done()
}

// dropExpiredCredentials deletes expired credentials, so that they do not become valid again when
// cluster time is set back. Expired credentials are otherwise kept for a while, so that error
// messages can be more specific.
func (t *tx) dropExpiredCredentials() {
	for k := range t.s.keys(prefixExpiry, "") {
		name, expires := string(k[len(prefixExpiry)+8:]), int64(math.MaxInt64)
		switch o := t.lookup(name).(type) {
		case *storedToken:
			expires = o.Token.Expires
		case *SecretID:
			expires = o.Expires
		case *Enrollment:
			expires = o.Expires
		case *Link:
			expires = o.Expires
		case *JoinToken:
			expires = o.Expires
		}
		if expires <= t.time {
			t.dropExpired(name)
			t.accept()
		}
	}
}

// dropFutureLogins runs when cluster time is set back to `now`. It revokes the tokens whose issue
// time is later than that, because they would outlive their TTL. It also deletes consumers
// (processes that use a secret) whose heartbeat has timed out. Those consumers would otherwise
// appear live again and delay secret rotations.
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

// requeueLeases runs when cluster time is set back. For each revoked lease, it moves the next
// attempt to drop the lease's database user back by the same amount. Otherwise that attempt would
// wait until the clock reached the old, incorrect time.
func (t *tx) requeueLeases(now int64) {
	for _, key := range slices.Collect(t.names(prefixLeaseQueue, "")) {
		have := find[Lease](t, ObjLease([16]byte([]byte(key[len(key)-16:]))))
		if have == nil || have.NextTry <= now {
			continue
		}
		l := *have
		l.NextTry, l.Changed = now+max(0, l.NextTry-t.time), t.index
		t.put(ObjLease(l.ID), &l)
		t.accept()
	}
}

// KeyMark records the highest cluster time reached during the lifetime of a CI pipeline's
// encryption key. Variables that are encrypted to this key have an expiry time. If cluster time is
// set back, the KeyMark keeps expired variables from becoming valid again.
type KeyMark struct {
	ID []byte
	// Latest is the highest cluster time during the key's lifetime, in Unix milliseconds. An
	// encrypted variable whose expiry time is at or before Latest stays expired.
	Latest int64
	Ended  bool // true if the key itself had expired before cluster time was set back
}

// pipelineMark holds the KeyMarks of a pipeline's keys as of the last clock correction. The marks
// are stored outside the Pipeline object, because changing that object would invalidate its MAC.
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

// KeyMark returns the KeyMark of the pipeline key with the given ID. It returns the zero value if
// cluster time has not been set back since the key was created.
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

// issuerMark tracks the logins with single-use assertions from one identity provider (issuer). It
// records when the newest used assertion was issued. Times are Unix milliseconds on the issuer's
// clock, which can be wrong just as cluster time can.
type issuerMark struct {
	Newest    int64 // latest issue time of any used assertion
	Forgotten int64 // value of Newest at the last clock correction
}

func objIssuerMark(name string) string { return "issuermark/" + name }

func (t *tx) issuerMark(name string) issuerMark { return valueOf[issuerMark](t, objIssuerMark(name)) }

func (t *tx) markIssuers() {
	for _, i := range all[Issuer](t, ObjIssuer("")) {
		if m := t.issuerMark(i.Name); m.Forgotten < m.Newest {
			m.Forgotten = m.Newest
			t.put(objIssuerMark(i.Name), &m)
		}
	}
}

// admitAssertion records that a single-use assertion was used to log in. It returns false if the
// assertion might be a replay that the cluster can no longer detect. That is possible after cluster
// time was set back, because the record of an earlier use may have expired under the wrong time.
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
