package fsm

import "encoding/hex"

// LinkUse is a bit set of the operations that a one-time link permits. Each works once.
type LinkUse uint8

// Uses of a link.
const (
	LinkPasskey LinkUse = 1 // adds a passkey
	LinkAccount LinkUse = 2 // binds an account of the identity provider
	LinkSession LinkUse = 4 // logs in, on a development cluster
)

// Link is a one-time link. Only the hash of its code is stored. It is also the command that stores
// one.
type Link struct {
	Hash    []byte
	User    string // empty: the first user of the cluster, who does not exist yet
	Uses    LinkUse
	Replace bool   // the new passkey replaces all others of the user
	By      string // a principal, or a description of the approving key holders
	Expires int64
	MAC     []byte

	Spent       LinkUse // set by Apply
	Revocations uint64  // set by Apply: the revocation count of the user's credentials
	Changed     uint64  // set by Apply
}

func (o *Link) changed() uint64 { return o.Changed }

// LinkApprove stores a link that enough key holders have approved, and the remaining approvals.
type LinkApprove struct {
	Approvals []AccessApproval
	MAC       []byte // of Access
	Link      Link
}

// LinkLogin spends LinkSession and stores a token.
type LinkLogin struct {
	Hash  []byte
	User  string
	Token Token
}

// ObjLink returns the key "link/HEX" of a link by the hash of its code.
func ObjLink(hash []byte) string { return "link/" + hex.EncodeToString(hash) }

// MACDomain implements MACed.
func (Link) MACDomain() string { return "hizo/mac/link/1" }

// MACBody implements MACed. It covers what the link gives, and to whom. Apply records the use.
func (l Link) MACBody() []byte {
	return tuple(nil).bytes(l.Hash).text(l.User).number(uint64(l.Uses)).flag(l.Replace).text(l.By).number(uint64(l.Expires))
}

// Remaining returns the uses that are not spent.
func (l Link) Remaining() LinkUse { return l.Uses &^ l.Spent }

// Link returns a link, including a spent or revoked one.
func (s *Store) Link(hash []byte) (Link, bool) { return read[Link](s, ObjLink(hash)) }

// LinkValid reports whether a link is valid for this user: it names this user or none, the user is
// enabled, and their credentials were not revoked since it was created.
func (s *Store) LinkValid(l Link, user string) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return l.validFor(s, user)
}

func (l Link) validFor(f finder, user string) bool {
	name := ObjUser(user)
	return (l.User == user || l.User == "") && enabled(f, name) == CodeOK &&
		revocationsOf(f, name).Credentials == l.Revocations
}

func (b *Link) apply(t *tx) outcome {
	l, name := *b, ObjLink(b.Hash)
	switch {
	case !isHash(l.Hash) || l.Uses == 0 || l.User != "" && !isSegment(l.User):
		return reject(CodeInvalid)
	case l.Expires <= t.time:
		return reject(CodeExpired)
	case t.lookup(name) != nil:
		return reject(CodeExists)
	}
	if code := t.enabled(ObjUser(l.User)); l.User != "" && code != CodeOK {
		return reject(code)
	}
	l.Spent, l.Revocations, l.Changed = 0, revocationsOf(t, ObjUser(l.User)).Credentials, t.index
	t.put(name, &l)
	t.setExpiry(l.Expires+millis(OneTimeRetention), name)
	return done()
}

func (b *LinkApprove) apply(t *tx) outcome {
	if out := b.Link.apply(t); out.Code != CodeOK {
		return out
	}
	return (&AccessApprove{Approvals: b.Approvals, MAC: b.MAC}).apply(t)
}

func (b *LinkLogin) apply(t *tx) outcome {
	if b.Token.Principal != ObjUser(b.User) {
		return reject(CodeInvalid)
	}
	if code := t.spendLink(b.Hash, b.User, LinkSession); code != CodeOK {
		return reject(code)
	}
	return reject(t.putToken(b.Token))
}

// spendLink spends one use of a link for a user.
func (t *tx) spendLink(hash []byte, user string, use LinkUse) Code {
	have := find[Link](t, ObjLink(hash))
	switch {
	case have == nil || !isSegment(user) || !have.validFor(t, user):
		return CodeNotFound
	case have.Remaining()&use == 0:
		return CodeUsed
	case have.Expires <= t.time:
		return CodeExpired
	}
	next := *have
	next.Spent, next.Changed = next.Spent|use, t.index
	t.put(ObjLink(hash), &next)
	return CodeOK
}
