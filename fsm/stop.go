package fsm

import "slices"

// PrincipalStop atomically disables a principal and requests emergency rotations of the listed
// secrets. An emergency rotation revokes the old value as soon as the new value is current, without
// waiting for the grace period or for clients. Secrets without a configured rotation are skipped,
// and do not fail the command.
type PrincipalStop struct {
	Disable PrincipalDisable
	Rotate  []RotationRun // RotationRun.Now is implied
}

// exposure records which versions of a secret may be compromised, because a principal may have read
// them before PrincipalStop disabled it, or because a user said so with RotationRun.Now.
type exposure struct {
	Through   uint32 // versions up to and including this one are exposed
	Principal string // the principal that PrincipalStop disabled most recently; empty after RotationRun.Now
	// Joined is the new version of the attempt that was in progress when the exposure was recorded,
	// or 0. If that attempt is abandoned, one more begins.
	Joined uint32
}

func objExposure(vault, path string) string { return "exposure/" + vault + "/" + path }

func (e *exposure) skipsGrace(r *Rotation) bool {
	return e != nil && r.inProgress() && r.Attempt.Old <= e.Through
}

// inheritExposure extends a secret's exposure to its current version, if that version has only
// copied the fields that the next rotation replaces from an exposed one. A write to another field,
// or a rollback, then does not bring the grace period back. `change` belongs to the rotation's version.
func (t *tx) inheritExposure(head *Secret, change DateChange) {
	name := objExposure(head.Vault, head.Path)
	e := find[exposure](t, name)
	if e == nil || head.Current <= e.Through {
		return
	}
	dates := find[storedDates](t, objDates(head.Vault, head.Path, head.Current))
	if dates == nil { // no field was copied
		return
	}
	for i, d := range dates.Fields {
		if slices.ContainsFunc(change.Fields, func(f FieldChange) bool { return int(f.Source) == i+1 }) {
			continue // the rotation keeps this field
		}
		// A field is dated like the version that set it. Cluster time can go back, so only
		// equality means anything.
		for n := head.Current; n > e.Through && n >= head.Oldest; n-- {
			if find[storedVersion](once{t}, objVersion(head.Vault, head.Path, n)).Created == d.Changed {
				return
			}
		}
	}
	t.put(name, &exposure{Through: head.Current, Principal: e.Principal, Joined: e.Joined})
}

// WithoutGrace reports whether the rotation attempt in progress skips the grace period, because the
// old value may be compromised.
func (s *Store) WithoutGrace(r *Rotation) bool {
	e, ok := read[exposure](s, objExposure(r.Vault, r.Path))
	return ok && e.skipsGrace(r)
}

// TokensOf returns up to limit tokens of a principal that are valid at the given cluster time. It
// has to scan all tokens in the cluster.
func (s *Store) TokensOf(principal string, now int64, limit int) (out []Token) {
	for _, t := range listAfter[storedToken](s, ObjToken(nil), "") {
		if t.Token.Principal != principal || t.Token.Expires <= now {
			continue
		}
		if token, ok := s.Token(t.Token.Hash); ok {
			if out = append(out, token); len(out) == limit {
				break
			}
		}
	}
	return out
}

// ConsumersOf returns up to limit entries that describe which secrets a principal's registered
// consumers use. It omits the secrets to which the principal has lost access.
func (s *Store) ConsumersOf(principal string, limit int) (out []Consumer) {
	for _, c := range listAfter[consumer](s, ObjConsumer(principal, ""), "") {
		for i := range c.Uses {
			if c.Denied[i] {
				continue
			}
			if out = append(out, c.describeUse(&c.Uses[i])); len(out) == limit {
				return out
			}
		}
	}
	return out
}

func (b *PrincipalStop) apply(t *tx) outcome {
	principal := b.Disable.Principal
	if !b.Disable.Disabled || !isIdentity(principal) || len(b.Rotate) > MaxRefs {
		return reject(CodeInvalid)
	}
	again := t.enabled(principal) == CodeDenied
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
		// Record that the principal may know the current version. There is one exception: an
		// earlier PrincipalStop has already disabled the same principal, and the resulting
		// emergency rotation is still running. In that case, the principal cannot know the new
		// value.
		e := find[exposure](t, name)
		if !again || !e.skipsGrace(&r) || e.Principal != principal {
			t.put(name, &exposure{Through: head.Current, Principal: principal, Joined: r.Attempt.Version})
			// Request a new rotation. That is unnecessary if a running rotation already has a
			// pending new value, because the principal cannot have read that value.
			r.Requested = r.Requested || !r.Attempt.Pending()
		}
		// No quota limits this command, so a repetition must not store all the rotations again.
		if e != nil && e.Through == find[exposure](t, name).Through && r.Requested == have.Requested &&
			have.RetryAt == 0 {
			continue
		}
		t.putRotation(&r)
		t.touchMark(ObjRotations)
	}
	return done()
}
