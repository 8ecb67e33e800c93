package fsm

// enabled returns CodeOK for a user or workload that may log in, and otherwise why not.
func (t *tx) enabled(name string) Code { return enabled(t, name) }

func enabled(f finder, name string) Code {
	var disabled bool
	switch o := f.lookup(name).(type) {
	case *User:
		disabled = o.Disabled
	case *Workload:
		disabled = o.Disabled
	default:
		return CodeNotFound
	}
	if disabled {
		return CodeDenied
	}
	return CodeOK
}

func (b *UserPut) apply(t *tx) outcome {
	if !isSegment(b.User.Name) {
		return reject(CodeInvalid)
	}
	name := ObjUser(b.User.Name)
	have := find[User](t, name)
	user := b.User
	user.Created, user.Changed = t.time, t.index
	switch {
	case !b.Update && have != nil:
		return reject(CodeExists)
	case b.Update && have == nil:
		return reject(CodeNotFound)
	case b.Update && have.Disabled != user.Disabled, !b.Update && user.Disabled:
		// PrincipalDisable changes that flag: it also revokes tokens, and keeps the last
		// SecurityEngineer enabled
		return reject(CodeInvalid)
	case b.Update:
		user.Created = have.Created
	}
	t.put(name, &user)
	t.recordCreation(name, t.index)
	if b.RevokeTokens {
		t.revokeTokensExcept(name, b.Keep)
	}
	return done()
}

func (b *WorkloadPut) apply(t *tx) outcome {
	w := b.Workload
	if !isSegment(w.Name) || w.Disabled {
		return reject(CodeInvalid)
	}
	if t.lookup(ObjWorkload(w.Name)) != nil {
		return reject(CodeExists)
	}
	w.Created, w.Changed = t.time, t.index
	t.put(ObjWorkload(w.Name), &w)
	return done()
}

func (b *PrincipalDisable) apply(t *tx) outcome {
	if !isIdentity(b.Principal) {
		return reject(CodeInvalid)
	}
	if b.Disabled && t.isLastSecurityEngineer(b.Principal) {
		return reject(CodeLastSecurityEngineer)
	}
	switch have := t.lookup(b.Principal).(type) {
	case *User:
		next := *have
		next.Disabled, next.MAC, next.Changed = b.Disabled, b.MAC, t.index
		t.put(b.Principal, &next)
	case *Workload:
		next := *have
		next.Disabled, next.MAC, next.Changed = b.Disabled, b.MAC, t.index
		t.put(b.Principal, &next)
	default:
		return reject(CodeNotFound)
	}
	if b.Disabled {
		t.revokeCredentials(b.Principal)
		t.removePipelineGrants(b.Principal)
	}
	return done()
}
