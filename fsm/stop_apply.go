package fsm

func (b *PrincipalStop) apply(t *tx) outcome {
	principal := b.Disable.Principal
	if !b.Disable.Disabled || !isIdentity(principal) || len(b.Rotate) > MaxRefs {
		return reject(CodeInvalid)
	}
	var again bool
	switch have := t.lookup(principal).(type) {
	case *User:
		again = have.Disabled
	case *Workload:
		again = have.Disabled
	}
	if out := b.Disable.apply(t); out.Code != CodeOK {
		return out
	}
	for _, s := range b.Rotate {
		have, head := find[Rotation](t, ObjRotation(s.Vault, s.Path)), find[Secret](t, ObjSecret(s.Vault, s.Path))
		if have == nil || head == nil {
			continue
		}
		r, name := *have, objExposure(s.Vault, s.Path)
		r.RetryAt = 0
		// A repeated stop leaves the value alone that the first one has made.
		if e := find[exposure](t, name); !again || !e.skipsGrace(&r) || e.Principal != principal {
			t.put(name, &exposure{Through: head.Current, Principal: principal})
			r.Requested = r.Requested || !r.Attempt.Pending() // a pending value is one that nobody was given
		}
		t.putRotation(&r)
		t.touchMark(ObjRotations)
	}
	return done()
}
