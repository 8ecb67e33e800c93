package fsm

func (b *SecretIDPut) apply(t *tx) outcome {
	id := b.SecretID
	if !isHash(id.Hash) || !isSegment(id.Workload) || id.Used || id.Logins != 0 {
		return reject(CodeInvalid)
	}
	if id.Expires <= t.time {
		return reject(CodeExpired)
	}
	if code := t.enabled(ObjWorkload(id.Workload)); code != CodeOK {
		return reject(code)
	}
	name := ObjSecretID(id.Hash)
	if t.lookup(name) != nil {
		return reject(CodeExists)
	}
	id.UsedRequest, id.UsedClient, id.UsedToken, id.Changed = [16]byte{}, nil, nil, t.index
	id.Revocations = revocationsOf(t, ObjWorkload(id.Workload)).Credentials
	t.put(name, &id)
	t.recordCreation(name, t.index)
	t.setExpiry(id.Expires+millis(OneTimeRetention), name)
	return done()
}

func (b *EnrolmentPut) apply(t *tx) outcome {
	return reject(t.putEnrolment(b.Enrolment))
}

func (t *tx) putEnrolment(e Enrolment) Code {
	if !isHash(e.Hash) || e.Used || len(e.Roles) > 16 {
		return CodeInvalid
	}
	if e.Expires <= t.time {
		return CodeExpired
	}
	name := ObjEnrolment(e.Hash)
	if t.lookup(name) != nil {
		return CodeExists
	}
	e.Changed = t.index
	t.put(name, &e)
	t.setExpiry(e.Expires+millis(OneTimeRetention), name)
	return CodeOK
}

// apply makes the user. A retry only gets another token, because the first attempt has made the
// user.
func (b *Enrol) apply(t *tx) outcome {
	name := ObjUser(b.User.Name)
	if b.Token.Principal != name {
		return reject(CodeInvalid)
	}
	if t.firstAttempt != nil {
		t.dropToken(t.firstAttempt.Token)
		if code := t.putToken(b.Token); code != CodeOK {
			return reject(code)
		}
		out := done()
		out.Duplicate, out.replaced = true, true
		return out
	}
	have := find[Enrolment](t, ObjEnrolment(b.Hash))
	switch {
	case have == nil:
		return reject(CodeNotFound)
	case have.Used:
		return reject(CodeUsed)
	case have.Expires <= t.time:
		return reject(CodeExpired)
	case len(b.Roles) != len(have.Roles):
		return reject(CodeInvalid)
	}
	if out := (&UserPut{User: b.User}).apply(t); out.Code != CodeOK {
		return out
	}
	for i, role := range have.Roles {
		if b.Roles[i].Role != role || b.Roles[i].Principal != name || !isSegment(role) || !t.addRoleBinding(b.Roles[i]) {
			return reject(CodeInvalid)
		}
	}
	if code := t.putToken(b.Token); code != CodeOK {
		return reject(code)
	}
	used := *have
	used.Used, used.Changed = true, t.index
	t.put(ObjEnrolment(b.Hash), &used)
	return done()
}

func (b *Certificate) apply(t *tx) outcome {
	if !isHash(b.Key) || !isIdentity(b.Principal) {
		return reject(CodeInvalid)
	}
	if b.Expires <= t.time {
		return reject(CodeExpired)
	}
	if code := t.enabled(b.Principal); code != CodeOK {
		return reject(code)
	}
	name, made := ObjCertificate(b.Key), t.index
	if have := find[Certificate](t, name); have != nil {
		if have.Principal != b.Principal {
			return reject(CodeExists)
		}
		made = originOf(t, name).Epoch
		t.clearExpiry(have.Expires, name)
	}
	c := *b
	c.Revocations, c.Changed = revocationsOf(t, b.Principal).Credentials, t.index
	t.put(name, &c)
	t.recordCreation(name, made)
	t.setExpiry(c.Expires, name)
	return done()
}

func (b *CredentialRevoke) apply(t *tx) outcome {
	var name string
	var expires int64
	switch {
	case len(b.SecretID) > 0:
		name = ObjSecretID(b.SecretID)
		if have := find[SecretID](t, name); have != nil {
			expires = have.Expires + millis(OneTimeRetention)
			t.dropToken(have.UsedToken)
		}
	case len(b.Certificate) > 0:
		name = ObjCertificate(b.Certificate)
		if have := find[Certificate](t, name); have != nil {
			expires = have.Expires
		}
	case len(b.JoinToken) > 0:
		name = ObjJoinToken(b.JoinToken)
		if have := find[JoinToken](t, name); have != nil {
			expires = have.Expires + millis(OneTimeRetention)
		}
	}
	if expires == 0 {
		return reject(CodeNotFound)
	}
	t.clearExpiry(expires, name)
	t.deleteWithOrigin(name)
	return done()
}

// recordCreation records who made an object that lets somebody in. made is Origin.Epoch.
func (t *tx) recordCreation(object string, made uint64) {
	t.put(objOrigin(object), &Origin{By: t.cmd.Principal, Epoch: made})
}

// recordUse records a login by an object.
func (t *tx) recordUse(object string) {
	next := originOf(t, object)
	next.Used = t.time
	t.put(objOrigin(object), &next)
}

// deleteWithOrigin deletes an object and its origin.
func (t *tx) deleteWithOrigin(object string) {
	t.del(object)
	if origin := objOrigin(object); t.lookup(origin) != nil {
		t.del(origin)
	}
}
