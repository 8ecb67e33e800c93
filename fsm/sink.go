package fsm

import "time"

// A sink is an external destination for the audit log. The retention period determines how long
// nodes keep the log. Changing a sink or the retention period can destroy evidence, so a change
// requires two users and a delay:
//
//	SinkPropose ──▶ SinkConfirm, by another user ──▶ SinkDelay ──▶ SinkEnact, by the leader
//
// SinkCancel discards a change that has not taken effect yet.

const (
	SinkDelay = 24 * time.Hour // delay, in cluster time, from confirming a change until it takes effect
	MaxSinks  = 16             // limit on active and proposed sinks together
)

// Sink describes a destination of the audit log.
type Sink struct {
	Name       string
	ID         [8]byte // random; replaced when Kind, Archive or any option except "ca" changes
	Kind       string
	Options    TargetOptions
	Credential []byte // optional; encrypted under the cluster's audit key, and bound to Name and ID
	Private    bool   // the sink also receives client addresses, reasons and claims
	Archive    bool   // nodes may prune audit records once they have read them back from this sink
	LockFor    int64  // how long objects in the archive are locked against deletion, in ms
	From       uint64 // sequence number of the first audit record to send when the sink is created
	MAC        []byte // empty while the sink is only proposed
	Changed    uint64
}

// Retention is how long nodes keep audit records. It can also be applied as a command, but only to
// extend the period. Unlike other changes to the period, an extension needs no confirmation by a
// second user.
type Retention struct {
	Keep    int64 // retention period in ms; 0: forever
	MAC     []byte
	Changed uint64
}

// SinkChange is a pending change to a sink or to the retention period. At most one change can be
// pending per sink, and one for the retention period.
type SinkChange struct {
	ID     string // random; a confirmation names this ID, so it applies only to the change that was reviewed
	Sink   Sink   // an empty Sink.Name means that the retention period is changed instead
	Delete bool   // delete the sink named Sink.Name
	Keep   int64  // new retention period (see Retention.Keep)
	By     string
	MAC    []byte

	Confirmation SinkConfirm // zero until confirmed
	Changed      uint64
}

// SinkCursor records how much of the audit log was delivered to a sink (an external destination).
// The cursor has no MAC, because it grants no access. If an attacker edited the cursor to skip
// records, the sink would see a gap in the record numbers.
type SinkCursor struct {
	Next       uint64 // records below this number have been delivered
	ResendFrom uint64 // records in [ResendFrom, ResendTo) are waiting to be resent
	ResendTo   uint64
	Skipped    uint64 // number of records that the sink rejected or that were pruned before delivery
}

// SinkPropose stores a pending change. The result is CodeExists if a change to the same sink or to
// the retention period is already pending.
type SinkPropose struct{ Change SinkChange }

// SinkConfirm confirms a pending change, which can then take effect after SinkDelay. The result is
// CodeDenied if the confirming user also proposed the change.
type SinkConfirm struct {
	ID  string
	By  string
	Due int64 // earliest cluster time at which the change may take effect, Unix milliseconds
	MAC []byte
}

// SinkCancel discards a pending change.
type SinkCancel struct{ ID string }

// SinkEnact applies a confirmed change. The result is CodeDenied before the time in
// SinkConfirm.Due.
type SinkEnact struct {
	ID  string
	MAC []byte // MAC of the object that SinkChange.Result returns
}

// SinkEnactNow applies a change to an audit sink or to the retention period immediately, without
// confirmation by a second user. It is allowed only in a development cluster. In any other cluster,
// the result is CodeDenied.
type SinkEnactNow struct {
	Change SinkChange
	MAC    []byte // MAC of the object that SinkChange.Result returns
}

// SinkAdvance updates a sink's delivery cursor. The result is CodeConflict if the sink or its
// cursor has changed since the leader read them. The command is not audited, because delivering its
// audit record would require another SinkAdvance, and so on forever.
type SinkAdvance struct {
	Name     string
	ID       [8]byte
	Old, New SinkCursor
}

// SinkResend schedules the records [From, To) to be sent again. If a resend is already in progress,
// the range is extended to cover both.
type SinkResend struct {
	Name     string
	From, To uint64
}

const (
	// ObjSinks is the database key of an object that changes whenever a sink, a pending change or
	// the retention period changes. Updating a sink's cursor does not affect the object.
	ObjSinks     = "sinks"
	ObjRetention = "retention" // database key of the Retention object

	prefixSinkChange = "sinkchange/"
)

// ObjSink returns the database key of an audit sink, "sink/NAME".
func ObjSink(name string) string { return "sink/" + name }

func objSinkCursor(name string) string { return "sinkcursor/" + name }

func (o *Sink) changed() uint64      { return o.Changed }
func (o *Retention) changed() uint64 { return o.Changed }

// MACDomain implements MACed.
func (Sink) MACDomain() string { return "hizo/mac/sink/1" }

// MACBody implements MACed. It covers all settings.
func (o Sink) MACBody() []byte {
	return tuple(nil).text(o.Name).bytes(o.ID[:]).text(o.Kind).options(o.Options).bytes(o.Credential).flag(o.Private).
		flag(o.Archive).number(uint64(o.LockFor)).number(o.From)
}

// MACDomain implements MACed.
func (Retention) MACDomain() string { return "hizo/mac/retention/1" }

// MACBody implements MACed. It covers the retention period.
func (o Retention) MACBody() []byte { return tuple(nil).number(uint64(o.Keep)) }

// MACDomain implements MACed.
func (SinkChange) MACDomain() string { return "hizo/mac/sinkchange/1" }

// MACBody implements MACed. It covers the proposal. The confirmation has a MAC of its own.
func (o SinkChange) MACBody() []byte {
	return tuple(nil).text(o.ID).bytes(o.Sink.MACBody()).flag(o.Delete).number(uint64(o.Keep)).text(o.By)
}

// MACDomain implements MACed.
func (SinkConfirm) MACDomain() string { return "hizo/mac/sinkconfirm/1" }

// MACBody implements MACed. It covers the whole confirmation.
func (b SinkConfirm) MACBody() []byte { return tuple(nil).text(b.ID).text(b.By).number(uint64(b.Due)) }

// OfRetention reports whether the change is to the retention period rather than to a sink.
func (o SinkChange) OfRetention() bool { return o.Sink.Name == "" }

// Confirmed reports whether a second user has confirmed the change.
func (o SinkChange) Confirmed() bool { return o.Confirmation.ID == o.ID }

// Result returns the Sink or Retention that results from the change.
func (o SinkChange) Result() MACed {
	if o.OfRetention() {
		return Retention{Keep: o.Keep}
	}
	return o.Sink
}

// Shortens reports whether `keep` is a shorter retention period than o.Keep. Both are in ms, and 0
// means forever.
func (o Retention) Shortens(keep int64) bool { return keep != 0 && (o.Keep == 0 || keep < o.Keep) }

// Sink returns the active sink with the given name.
func (s *Store) Sink(name string) (Sink, bool) { return read[Sink](s, ObjSink(name)) }

// Sinks lists the active sinks, sorted by name.
func (s *Store) Sinks() []Sink { return list[Sink](s, ObjSink("")) }

// SinkCursor returns a sink's delivery progress, or the zero value if there is no such sink.
func (s *Store) SinkCursor(name string) SinkCursor {
	c, _ := read[SinkCursor](s, objSinkCursor(name))
	return c
}

// SinkChanges lists the pending changes, sorted by ID.
func (s *Store) SinkChanges() []SinkChange { return list[SinkChange](s, prefixSinkChange) }

// SinkChange returns the pending change with the given ID.
func (s *Store) SinkChange(id string) (SinkChange, bool) {
	return read[SinkChange](s, prefixSinkChange+id)
}

// Retention returns the audit log's retention period. It returns false if none was ever set.
func (s *Store) Retention() (Retention, bool) { return read[Retention](s, ObjRetention) }

func (b *SinkPropose) apply(t *tx) outcome {
	if code := t.admitSinkChange(&b.Change); code != CodeOK {
		return reject(code)
	}
	t.putSinkChange(b.Change, SinkConfirm{})
	return done()
}

func (t *tx) admitSinkChange(c *SinkChange) Code {
	if !isSegment(c.ID) || !isPrincipal(c.By) || c.Keep < 0 || c.Sink.LockFor < 0 ||
		!c.OfRetention() && (!isSegment(c.Sink.Name) || !c.Delete && !isSegment(c.Sink.Kind)) {
		return CodeInvalid
	}
	adds := func(c *SinkChange) bool { return !c.OfRetention() && t.lookup(ObjSink(c.Sink.Name)) == nil }
	sinks := t.count(ObjSink(""))
	for _, other := range all[SinkChange](t, prefixSinkChange) {
		if other.ID == c.ID || other.Sink.Name == c.Sink.Name {
			return CodeExists
		}
		if adds(other) {
			sinks++
		}
	}
	switch {
	case c.Delete && t.lookup(ObjSink(c.Sink.Name)) == nil:
		return CodeNotFound
	case adds(c) && sinks >= MaxSinks:
		return CodeLimit
	}
	return CodeOK
}

func (t *tx) putSinkChange(c SinkChange, confirmation SinkConfirm) {
	c.Confirmation, c.Changed = confirmation, t.index
	t.put(prefixSinkChange+c.ID, &c)
	t.touchMark(ObjSinks)
}

func (b *SinkConfirm) apply(t *tx) outcome {
	c := find[SinkChange](t, prefixSinkChange+b.ID)
	switch {
	case c == nil:
		return reject(CodeNotFound)
	case !isPrincipal(b.By) || b.By == c.By:
		return reject(CodeDenied)
	case c.Confirmed():
		return reject(CodeExists)
	// b.Due is less than SinkDelay away, because cluster time has advanced since the proposing node
	// computed it.
	case b.Due < t.time+millis(SinkDelay):
		return superseded(ObjSinks)
	}
	t.putSinkChange(*c, *b)
	return done()
}

func (b *SinkCancel) apply(t *tx) outcome { return t.remove(prefixSinkChange+b.ID, ObjSinks) }

func (b *SinkEnact) apply(t *tx) outcome {
	c := find[SinkChange](t, prefixSinkChange+b.ID)
	switch {
	case c == nil:
		return reject(CodeNotFound)
	case !c.Confirmed() || t.time < c.Confirmation.Due:
		return reject(CodeDenied)
	}
	t.del(prefixSinkChange + b.ID)
	return t.enact(c, b.MAC)
}

func (b *SinkEnactNow) apply(t *tx) outcome {
	if !t.cluster().Development {
		return reject(CodeDenied)
	}
	if code := t.admitSinkChange(&b.Change); code != CodeOK {
		return reject(code)
	}
	return t.enact(&b.Change, b.MAC)
}

func (t *tx) enact(c *SinkChange, mac []byte) outcome {
	s := c.Sink
	switch {
	case c.OfRetention():
		t.put(ObjRetention, &Retention{Keep: c.Keep, MAC: mac, Changed: t.index})
	case c.Delete:
		t.del(ObjSink(s.Name))
		t.del(objSinkCursor(s.Name))
	default:
		// Reset the delivery cursor only for a new sink, or for an archive sink whose ID has
		// changed. A new ID means a new storage location, and an archive must receive there all the
		// records that the nodes still have.
		if old := find[Sink](t, ObjSink(s.Name)); old == nil || s.Archive && old.ID != s.ID {
			t.put(objSinkCursor(s.Name), &SinkCursor{Next: min(s.From, t.audit.Size())})
		}
		s.MAC, s.Changed = mac, t.index
		t.put(ObjSink(s.Name), &s)
		t.addAuthors(ObjSink(s.Name), c.By, c.Confirmation.By)
	}
	t.touchMark(ObjSinks)
	return done()
}

func (b *Retention) apply(t *tx) outcome {
	if b.Keep < 0 || valueOf[Retention](t, ObjRetention).Shortens(b.Keep) {
		return reject(CodeDenied)
	}
	return t.enact(&SinkChange{Keep: b.Keep}, b.MAC)
}

func (b *SinkAdvance) apply(t *tx) outcome {
	s, have := find[Sink](t, ObjSink(b.Name)), find[SinkCursor](t, objSinkCursor(b.Name))
	switch {
	case s == nil || have == nil:
		return reject(CodeNotFound)
	case s.ID != b.ID || *have != b.Old:
		return reject(CodeConflict)
	case b.New.Next > t.audit.Size() || b.New.ResendTo > t.audit.Size() || b.New.ResendFrom > b.New.ResendTo:
		return reject(CodeInvalid)
	}
	t.put(objSinkCursor(b.Name), new(b.New))
	return done()
}

func (b *SinkResend) apply(t *tx) outcome {
	have := find[SinkCursor](t, objSinkCursor(b.Name))
	switch {
	case have == nil:
		return reject(CodeNotFound)
	case b.From >= b.To || b.To > t.audit.Size():
		return reject(CodeInvalid)
	}
	c := *have
	if c.ResendFrom, c.ResendTo = b.From, b.To; have.ResendFrom < have.ResendTo {
		c.ResendFrom, c.ResendTo = min(b.From, have.ResendFrom), max(b.To, have.ResendTo)
	}
	t.put(objSinkCursor(b.Name), &c)
	return done()
}

// unconfirmSinkChanges clears the confirmations of all pending sink changes. It is called after a
// clock correction, because the changes' due times were computed from the wrong cluster time.
func (t *tx) unconfirmSinkChanges() {
	for _, c := range all[SinkChange](t, prefixSinkChange) {
		t.putSinkChange(*c, SinkConfirm{})
	}
}
