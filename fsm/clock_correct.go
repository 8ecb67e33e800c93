package fsm

import (
	"bytes"
	"math"
	"slices"
)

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
