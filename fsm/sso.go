package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"iter"
	"strings"
)

// Users can log in through their organization's identity provider (single sign-on, SSO). A user is
// bound to at most one account at the provider, and vice versa.
//
// A token from an SSO login becomes invalid when the provider or the account changes. To detect a
// change, the token stores SSOProvider.Changed in Token.IssuerEpoch, and SSOAccount.ID in
// Token.BindingEpoch. Token.Binding stays empty.

// SSOProvider is the OpenID Connect provider through which users log in. When applied as a command,
// it replaces the previous provider.
type SSOProvider struct {
	URL          string // issuer URL (the iss claim)
	ClientID     string
	ClientSecret []byte // encrypted under the cluster's audit key
	// PEM CA certificates for TLS connections to the provider; if empty, system roots are used
	CA              []byte
	Local           bool
	DeviceCode      bool // the CLI can log in with the device flow (RFC 8628)
	DeviceEngineers bool // users with the SecurityEngineer role may also use the device flow
	// DeviceClientID and DeviceClientSecret identify the OAuth client for the device flow. The
	// secret is encrypted like ClientSecret. If DeviceClientID is empty, the device flow also uses
	// ClientID.
	DeviceClientID     string
	DeviceClientSecret []byte
	By                 string
	MAC                []byte
	Changed            uint64

	Scopes      []string // OAuth scopes to request in addition to "openid"
	GroupsClaim string   // the ID token's claim that lists the user's groups; empty if logins have no groups
	Admit       []string // the groups whose members get a user at their first login, without "group/"
}

// SSOAccount binds a user to an account at an identity provider.
type SSOAccount struct {
	User            string
	Issuer, Subject string
	ID              uint64 // random identifier of this binding
	// By says how the account was bound. It is the principal that created the one-time link used
	// for binding. For a user who was created automatically, it is the group in SSOProvider.Admit
	// that allowed this.
	By      string
	Created int64
	MAC     []byte
	Changed uint64
}

// IsAdmitted reports whether the account's user was created automatically, because the account
// belongs to a group in SSOProvider.Admit.
func (a *SSOAccount) IsAdmitted() bool { return isGroup(a.By) }

// ssoSubject is an index entry that maps an SSO account to its user. The entry is kept after the
// account is unbound. This prevents a person whose user was disabled from automatically getting a
// new user under another name.
type ssoSubject struct {
	User string // empty if the account is no longer bound
}

// SSODelete removes the SSO provider. Accounts stay bound to their users, and become usable again
// if a provider with the same issuer URL is configured.
type SSODelete struct{}

// SSOUnbind removes the binding between a user and an SSO account.
type SSOUnbind struct{ User string }

// SSOLogin stores the token of a single sign-on login. It can first bind the SSO account in the
// Account field to a user, in one of two ways.
//
// If the Link field is set, the command redeems that one-time link and binds the account to the
// existing user. If NewUser has a name, the command creates that user and binds the account to it.
// Creating the user fails with CodeExists if the user already exists, or if the account has ever
// been bound.
type SSOLogin struct {
	Token         Token
	Ticket        []byte // hash that identifies this login attempt; each hash is accepted only once
	TicketExpires int64
	Link          []byte // hash of a one-time link, or empty
	Account       SSOAccount
	NewUser       User
}

// ObjSSO is the database key of the cluster's only SSOProvider.
const ObjSSO = "sso"

// ObjSSOAccount returns the database key of a user's SSO account, "ssoaccount/USER".
func ObjSSOAccount(user string) string { return "ssoaccount/" + user }

func objSSOSubject(issuer, subject string) string {
	hash := sha256.Sum256(tuple(nil).text(issuer).text(subject))
	return "ssosubject/" + hex.EncodeToString(hash[:])
}

// SSOProvider returns the single sign-on provider.
func (s *Store) SSOProvider() (SSOProvider, bool) { return read[SSOProvider](s, ObjSSO) }

// SSOAccount returns the single sign-on account that is bound to a user.
func (s *Store) SSOAccount(user string) (SSOAccount, bool) {
	return read[SSOAccount](s, ObjSSOAccount(user))
}

// SSOAccountOf looks up an SSO account by issuer and subject. The lookup uses an index that has no
// MAC. SSOAccountOf therefore checks that the account it finds really has this issuer and subject.
func (s *Store) SSOAccountOf(issuer, subject string) (SSOAccount, bool) {
	index, _ := read[ssoSubject](s, objSSOSubject(issuer, subject))
	a, ok := s.SSOAccount(index.User)
	return a, ok && a.Issuer == issuer && a.Subject == subject
}

// SSOAccountWasBound reports whether an SSO account is bound to a user, or ever was.
func (s *Store) SSOAccountWasBound(issuer, subject string) bool {
	_, ok := read[ssoSubject](s, objSSOSubject(issuer, subject))
	return ok
}

// SSOAccountsAfter is like UsersAfter, for single sign-on accounts by user name.
func (s *Store) SSOAccountsAfter(after string) iter.Seq2[string, SSOAccount] {
	return listAfter[SSOAccount](s, ObjSSOAccount(""), after)
}

func (o *SSOProvider) changed() uint64 { return o.Changed }
func (o *SSOAccount) changed() uint64  { return o.Changed }

// MACDomain implements MACed.
func (SSOProvider) MACDomain() string { return "hizo/mac/sso/1" }

// MACBody implements MACed. It covers all settings.
func (p SSOProvider) MACBody() []byte {
	return tuple(nil).text(p.URL).text(p.ClientID).bytes(p.ClientSecret).bytes(p.CA).flag(p.Local).
		flag(p.DeviceCode).flag(p.DeviceEngineers).text(p.DeviceClientID).bytes(p.DeviceClientSecret).text(p.By).
		texts(p.Scopes).text(p.GroupsClaim).texts(p.Admit)
}

// MACDomain implements MACed.
func (SSOAccount) MACDomain() string { return "hizo/mac/ssoaccount/1" }

// MACBody implements MACed. It covers the mapping from the account to the user.
func (a SSOAccount) MACBody() []byte {
	return tuple(nil).text(a.User).text(a.Issuer).text(a.Subject).number(a.ID).text(a.By)
}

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

// unbindSSOAccount removes a user's account binding, and reports whether there was one.
func (t *tx) unbindSSOAccount(user string) bool {
	have := find[SSOAccount](t, ObjSSOAccount(user))
	if have != nil {
		t.deleteWithOrigin(ObjSSOAccount(user))
		t.put(objSSOSubject(have.Issuer, have.Subject), &ssoSubject{})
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
	if len(b.Link) > 0 || b.NewUser.Name != "" {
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
	t.recordUse(b.Token.ssoAccount())
	return done()
}

func (b *SSOLogin) bind(t *tx) Code {
	a := b.Account
	if ObjUser(a.User) != b.Token.Principal || a.Subject == "" {
		return CodeInvalid
	}
	index := objSSOSubject(a.Issuer, a.Subject)
	var code Code
	switch {
	case len(b.Link) > 0:
		code = t.spendLink(b.Link, a.User, LinkAccount)
	case b.NewUser.Name != a.User || !a.IsAdmitted():
		code = CodeInvalid
	case t.lookup(index) != nil:
		code = CodeExists
	default:
		code = (&UserPut{User: b.NewUser}).apply(t).Code
	}
	if code != CodeOK {
		return code
	}
	t.unbindSSOAccount(a.User)
	if have := find[ssoSubject](t, index); have != nil && have.User != "" {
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

// ssoValid reports whether a token's SSO provider and account are unchanged since the login.
func ssoValid(f finder, t *Token) bool {
	if !t.bySSO() {
		return true
	}
	p := find[SSOProvider](f, ObjSSO)
	a := find[SSOAccount](f, t.ssoAccount())
	return p != nil && a != nil && p.Changed == t.IssuerEpoch && a.ID == t.BindingEpoch && a.Issuer == p.URL
}
