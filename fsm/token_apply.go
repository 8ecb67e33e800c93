package fsm

import "bytes"

// putToken stores a token of an enabled principal. It checks expiry again, whatever the proposer
// saw.
func (t *tx) putToken(token Token) Code {
	if !isHash(token.Hash) || !isIdentity(token.Principal) || token.MaxExpires < token.Expires {
		return CodeInvalid
	}
	if token.Expires <= t.time {
		return CodeExpired
	}
	if code := t.enabled(token.Principal); code != CodeOK {
		return code
	}
	name := ObjToken(token.Hash)
	if t.lookup(name) != nil {
		return CodeExists
	}
	token.Changed = t.index
	t.put(name, &storedToken{Token: token, Revocations: revocationsOf(t, token.Principal).Tokens})
	t.setExpiry(token.Expires+millis(TokenRetention), name)
	return CodeOK
}

// dropToken revokes one token. It returns false if the token was dead already.
func (t *tx) dropToken(hash []byte) bool {
	name := ObjToken(hash)
	have := find[storedToken](t, name)
	if have == nil {
		return false
	}
	live := alive(t, have)
	t.del(name)
	t.clearExpiry(have.deleteAt(), name)
	return live
}

// apply stores a token. A retry revokes the token of the first attempt, whose answer may have been
// lost, so that nobody holds two.
func (b *Login) apply(t *tx) outcome {
	if b.ReplaceToken {
		return b.replaceToken(t)
	}
	out := done()
	if t.firstAttempt != nil {
		if !bytes.Equal(t.firstAttempt.ClientKey, b.ClientKey) {
			return reject(CodeUsed)
		}
		t.dropToken(t.firstAttempt.Token)
		out.Duplicate, out.replaced = true, true
	}
	if len(b.SecretID) > 0 {
		name := ObjSecretID(b.SecretID)
		have := find[SecretID](t, name)
		switch {
		case have == nil || !alive(t, have):
			return reject(CodeNotFound)
		case ObjWorkload(have.Workload) != b.Token.Principal:
			return reject(CodeDenied)
		case have.Expires <= t.time:
			return reject(CodeExpired)
		case have.Uses != 0 && have.Spent() && t.firstAttempt == nil:
			return reject(CodeUsed)
		case have.Used && (have.UsedRequest != t.cmd.Request || t.cmd.Request == [16]byte{} ||
			!bytes.Equal(have.UsedClient, b.ClientKey)):
			return reject(CodeUsed)
		}
		if have.Used {
			t.dropToken(have.UsedToken)
			out.Duplicate, out.replaced = true, true
		}
		used := *have
		if have.Uses == 0 {
			used.Used, used.UsedRequest, used.UsedClient, used.UsedToken = true, t.cmd.Request, b.ClientKey, b.Token.Hash
		} else if t.firstAttempt == nil {
			used.Logins++
		}
		used.Changed = t.index
		t.put(name, &used)
	}
	if len(b.Certificate) > 0 {
		have := find[Certificate](t, ObjCertificate(b.Certificate))
		switch {
		case have == nil || !alive(t, have):
			return reject(CodeNotFound)
		case have.Principal != b.Token.Principal:
			return reject(CodeDenied)
		case have.Expires <= t.time:
			return reject(CodeExpired)
		case b.Token.MaxExpires > have.Expires:
			return reject(CodeInvalid)
		}
	}
	switch {
	case len(b.SecretID) > 0:
		t.recordUse(ObjSecretID(b.SecretID))
	case len(b.Certificate) > 0:
		t.recordUse(ObjCertificate(b.Certificate))
	case b.Token.Binding != "":
		t.recordUse(ObjClaimBinding(b.Token.Binding))
	default:
		t.recordUse(b.Token.Principal) // by its password
	}
	if b.Token.Binding != "" || b.Token.Issuer != "" {
		first := t.checkFederated(b)
		if first.Code != CodeOK {
			return first
		}
		out.Duplicate, out.replaced = out.Duplicate || first.Duplicate, out.replaced || first.replaced
	}
	if code := t.putToken(b.Token); code != CodeOK {
		return reject(code)
	}
	return out
}

// replaceToken replaces the token of a secret id. So a secret id has one token at a time, and revoking
// that token ends the login permanently.
func (b *Login) replaceToken(t *tx) outcome {
	name := ObjSecretID(b.SecretID)
	have := find[SecretID](t, name)
	switch {
	case have == nil || !alive(t, have):
		return reject(CodeNotFound)
	case !have.Used || ObjWorkload(have.Workload) != b.Token.Principal:
		return reject(CodeDenied)
	case have.Expires <= t.time:
		return reject(CodeExpired)
	}
	old := find[storedToken](t, ObjToken(have.UsedToken))
	if old == nil || !alive(t, old) || old.Token.Expires <= t.time || !bytes.Equal(have.UsedClient, b.ClientKey) {
		return reject(CodeUsed)
	}
	if code := t.putToken(b.Token); code != CodeOK {
		return reject(code)
	}
	t.retainToken(ObjToken(b.Token.Hash), old.LeasesUntil)
	t.dropToken(have.UsedToken)
	used := *have
	used.UsedToken, used.Changed = b.Token.Hash, t.index
	t.put(name, &used)
	t.recordUse(name)
	return done()
}

func (b *TokenRevoke) apply(t *tx) outcome {
	switch {
	case len(b.Hash) > 0 && (b.Principal != "" || b.Credentials):
		return reject(CodeInvalid)
	case len(b.Hash) > 0:
		if !t.dropToken(b.Hash) {
			return reject(CodeNotFound)
		}
		return done()
	case !isIdentity(b.Principal):
		return reject(CodeInvalid)
	case t.lookup(b.Principal) == nil:
		return reject(CodeNotFound)
	}
	if b.Credentials {
		t.revokeCredentials(b.Principal)
	} else {
		t.revokeTokens(b.Principal)
	}
	return done()
}

func (b *TokenRenew) apply(t *tx) outcome {
	name := ObjToken(b.Hash)
	have := find[storedToken](t, name)
	switch {
	case have == nil || !alive(t, have):
		return reject(CodeNotFound)
	case have.Token.Expires <= t.time || b.Expires <= t.time:
		return reject(CodeExpired)
	case b.Expires > have.Token.MaxExpires:
		return reject(CodeInvalid)
	}
	next := *have
	next.Token.Expires, next.Token.MAC, next.Token.Changed = b.Expires, b.MAC, t.index
	t.put(name, &next)
	t.clearExpiry(have.deleteAt(), name)
	t.setExpiry(next.deleteAt(), name)
	return done()
}

// revokeTokens revokes all tokens of a principal. The dead tokens stay on the disk until they
// expire.
func (t *tx) revokeTokens(principal string) {
	next := revocationsOf(t, principal)
	next.Tokens, next.Changed = next.Tokens+1, t.index
	t.put(objRevocations(principal), &next)
}

// revokeCredentials revokes all tokens, client certificates, secret ids and leases of a principal.
func (t *tx) revokeCredentials(principal string) {
	next := revocationsOf(t, principal)
	next.Tokens, next.Credentials, next.Changed = next.Tokens+1, next.Credentials+1, t.index
	t.put(objRevocations(principal), &next)
	t.revokeLeases(LeasesOfPrincipal, principal)
}

// revokeTokensExcept revokes all tokens of a principal but one. The index of that token stays, so that
// requests under way with it go on.
func (t *tx) revokeTokensExcept(name string, keep []byte) {
	kept := find[storedToken](t, ObjToken(keep))
	live := kept != nil && kept.Token.Principal == name && alive(t, kept)
	t.revokeTokens(name)
	if live {
		next := *kept
		next.Revocations = revocationsOf(t, name).Tokens
		t.put(ObjToken(keep), &next)
	}
}
