package fsm

func (b *IssuerPut) apply(t *tx) outcome {
	i := b.Issuer
	if !isSegment(i.Name) || i.URL == "" || i.Kind != IssuerOIDC && i.Kind != IssuerSPIFFE {
		return reject(CodeInvalid)
	}
	name := ObjIssuer(i.Name)
	have := find[Issuer](t, name)
	issuers := all[Issuer](t, ObjIssuer(""))
	for _, other := range issuers {
		if other.Name != i.Name && other.URL == i.URL {
			return reject(CodeExists) // it would be open whose keys count for this URL
		}
	}
	if have == nil && len(issuers) >= MaxIssuers {
		return reject(CodeLimit)
	}
	i.Created, i.Epoch, i.Changed = t.time, t.index, t.index
	if have != nil {
		i.Created = have.Created
		if !b.RevokeTokens {
			i.Epoch = have.Epoch
		}
	}
	t.put(name, &i)
	t.touchMark(ObjIssuers)
	return done()
}

func (b *IssuerDelete) apply(t *tx) outcome {
	t.del(objIssuerMark(b.Name))
	return t.remove(ObjIssuer(b.Name), ObjIssuers)
}

func (b *ClaimBindingPut) apply(t *tx) outcome {
	c := b.Binding
	if !isSegment(c.Name) || c.MaxTTL <= 0 || len(c.Match) == 0 && c.Condition == "" {
		return reject(CodeInvalid)
	}
	if t.lookup(ObjIssuer(c.Issuer)) == nil || t.lookup(ObjWorkload(c.Workload)) == nil {
		return reject(CodeNotFound)
	}
	name := ObjClaimBinding(c.Name)
	c.Created, c.Epoch, c.Changed = t.time, t.index, t.index
	if have := find[ClaimBinding](t, name); have != nil {
		c.Created, c.Epoch = have.Created, have.Epoch
	} else if t.count(ObjClaimBinding("")) >= MaxClaimBindings {
		return reject(CodeLimit)
	}
	t.put(name, &c)
	t.touchMark(ObjClaimBindings)
	return done()
}

func (b *ClaimBindingDelete) apply(t *tx) outcome {
	name := ObjClaimBinding(b.Name)
	out := t.remove(name, ObjClaimBindings)
	t.deleteWithOrigin(name)
	return out
}

// bindingValid says whether the issuer and the binding of a token are still those of its login.
// Their conditions may have changed since. The proposer checks that, because it has to evaluate
// claims.
func bindingValid(f finder, t *Token) bool {
	if t.Binding == "" {
		return true
	}
	b := find[ClaimBinding](f, ObjClaimBinding(t.Binding))
	i := find[Issuer](f, ObjIssuer(t.Issuer))
	return b != nil && i != nil && b.Epoch == t.BindingEpoch && i.Epoch == t.IssuerEpoch &&
		b.Issuer == t.Issuer && ObjWorkload(b.Workload) == t.Principal
}

// certificateValid says whether the client certificate of a token's login is still there.
func certificateValid(f finder, t *Token) bool {
	if t.Binding != "" || len(t.Claims) != 1 || t.Claims[0].Name != ClaimCertificate {
		return true
	}
	name := prefixCertificate + t.Claims[0].Value
	return f.lookup(name) != nil && originOf(f, name).Epoch == t.BindingEpoch
}

// checkFederated checks a login with an assertion.
func (t *tx) checkFederated(b *Login) outcome {
	token := &b.Token
	if token.Issuer == "" || token.Binding == "" || len(token.Claims) > MaxTokenClaims {
		return reject(CodeInvalid)
	}
	if !bindingValid(t, token) {
		return reject(CodeNotFound)
	}
	if binding := find[ClaimBinding](t, ObjClaimBinding(token.Binding)); token.MaxExpires > token.Issued+binding.MaxTTL {
		return reject(CodeInvalid)
	}
	if !find[Issuer](t, ObjIssuer(token.Issuer)).Once {
		return done()
	}
	if !isHash(b.Assertion) || b.AssertionExpires <= t.time || b.AssertionIssued <= t.historyLostUntil() || !t.admitAssertion(b) {
		return reject(CodeExpired)
	}
	out := done()
	name := ObjAssertion(b.Assertion)
	if have := find[assertion](t, name); have != nil {
		if have.Request != t.cmd.Request || t.cmd.Request == [16]byte{} || string(have.Client) != string(b.ClientKey) {
			return reject(CodeUsed)
		}
		t.dropToken(have.Token)
		t.clearExpiry(have.Expires, name)
		out.Duplicate, out.replaced = true, true
	}
	t.put(name, &assertion{
		Request: t.cmd.Request, Client: b.ClientKey, Token: token.Hash, Expires: b.AssertionExpires, Changed: t.index,
	})
	t.setExpiry(b.AssertionExpires, name)
	return out
}

// historyLostUntil is the cluster time up to which assertions may have been used that nobody
// remembers. A restore from a backup and a recovery both lose the end of the history.
func (t *tx) historyLostUntil() (until int64) {
	if c := t.cluster(); c != nil && len(c.Restored) > 0 {
		until = c.Restored[len(c.Restored)-1].Time
	}
	if r := find[Recovery](t, ObjRecovered); r != nil {
		until = max(until, r.Recovered.At)
	}
	return until
}
