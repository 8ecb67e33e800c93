package fsm

import "strings"

func (b *SSOProvider) apply(t *tx) outcome {
	if b.URL == "" || b.ClientID == "" {
		return reject(CodeInvalid)
	}
	next := *b
	next.Changed = t.index
	t.put(ObjSSO, &next)
	return done()
}

func (b *SSODelete) apply(t *tx) outcome {
	if t.lookup(ObjSSO) == nil {
		return reject(CodeNotFound)
	}
	t.del(ObjSSO)
	return done()
}

func (b *SSOUnbind) apply(t *tx) outcome {
	if !t.unbindSSOAccount(b.User) {
		return reject(CodeNotFound)
	}
	return done()
}

// unbindSSOAccount is false if the user has no account.
func (t *tx) unbindSSOAccount(user string) bool {
	have := find[SSOAccount](t, ObjSSOAccount(user))
	if have != nil {
		t.del(ObjSSOAccount(user))
		t.deleteWithOrigin(ObjSSOAccount(user))
		t.del(objSSOSubject(have.Issuer, have.Subject))
	}
	return have != nil
}

func (b *SSOLogin) apply(t *tx) outcome {
	ticket := ObjAssertion(b.Ticket)
	switch {
	case !isHash(b.Ticket) || !b.Token.bySSO():
		return reject(CodeInvalid)
	case b.TicketExpires <= t.time:
		return reject(CodeExpired)
	case t.lookup(ticket) != nil:
		return reject(CodeUsed)
	}
	if len(b.Link) > 0 {
		if code := b.bind(t); code != CodeOK {
			return reject(code)
		}
	}
	if !ssoValid(t, &b.Token) {
		return reject(CodeNotFound)
	}
	if code := t.putToken(b.Token); code != CodeOK {
		return reject(code)
	}
	t.put(ticket, &assertion{Token: b.Token.Hash, Expires: b.TicketExpires, Changed: t.index})
	t.setExpiry(b.TicketExpires, ticket)
	t.recordUse(b.Token.ssoAccount())
	return done()
}

func (b *SSOLogin) bind(t *tx) Code {
	a := b.Account
	if ObjUser(a.User) != b.Token.Principal || a.Subject == "" {
		return CodeInvalid
	}
	if code := t.spendLink(b.Link, a.User, LinkAccount); code != CodeOK {
		return code
	}
	t.unbindSSOAccount(a.User)
	index := objSSOSubject(a.Issuer, a.Subject)
	if t.lookup(index) != nil {
		return CodeExists
	}
	a.Created, a.Changed = t.time, t.index
	t.put(ObjSSOAccount(a.User), &a)
	t.put(index, &ssoSubject{User: a.User})
	return CodeOK
}

func (t *Token) bySSO() bool { return t.Binding == "" && t.Issuer == "" && t.IssuerEpoch != 0 }

func (t *Token) ssoAccount() string {
	return ObjSSOAccount(strings.TrimPrefix(t.Principal, ObjUser("")))
}

// ssoValid says whether provider and account are still those of a token's login.
func ssoValid(f finder, t *Token) bool {
	if !t.bySSO() {
		return true
	}
	p := find[SSOProvider](f, ObjSSO)
	a := find[SSOAccount](f, t.ssoAccount())
	return p != nil && a != nil && p.Changed == t.IssuerEpoch && a.ID == t.BindingEpoch && a.Issuer == p.URL
}
