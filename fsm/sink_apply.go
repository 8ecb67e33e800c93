package fsm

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
	case b.Due < t.time+millis(SinkDelay): // cluster time has moved since the proposer looked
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
		// A changed sink goes on at its cursor. An archive in a new place needs everything that the
		// nodes still have.
		if old := find[Sink](t, ObjSink(s.Name)); old == nil || s.Archive && old.ID != s.ID {
			t.put(objSinkCursor(s.Name), &SinkCursor{Next: min(s.From, t.audit.Size())})
		}
		s.MAC, s.Changed = mac, t.index
		t.put(ObjSink(s.Name), &s)
	}
	t.touchMark(ObjSinks)
	return done()
}

func (b *Retention) apply(t *tx) outcome {
	have := find[Retention](t, ObjRetention)
	if have == nil {
		have = &Retention{}
	}
	if b.Keep < 0 || have.Shortens(b.Keep) {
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

// unconfirmSinkChanges has all changes confirmed again after cluster time was set back: their
// delays were measured by a wrong clock.
func (t *tx) unconfirmSinkChanges() {
	for _, c := range all[SinkChange](t, prefixSinkChange) {
		t.putSinkChange(*c, SinkConfirm{})
	}
}
