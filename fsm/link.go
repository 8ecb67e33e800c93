package fsm

import "encoding/hex"

// LinkUse is a bit set of the operations that a one-time link permits. Each operation can be used
// once.
type LinkUse uint8

// Operations that a one-time link can permit.
const (
	LinkPasskey LinkUse = 1 // adds a passkey
	LinkAccount LinkUse = 2 // binds the user to a single sign-on account
	LinkSession LinkUse = 4 // logs the user in; development clusters only
)

// Link is a one-time link that lets a user perform the operations in Uses, such as adding a
// passkey. Only the hash of the link's secret code is stored. A Link can also be applied as a
// command, which stores the link.
type Link struct {
	Hash    []byte
	User    string // empty if the link is for the cluster's first user, who does not exist yet
	Uses    LinkUse
	Replace bool   // the new passkey replaces the user's other passkeys
	By      string // who created the link: a principal, or a description of the key holders who approved it
	Expires int64
	MAC     []byte

	Spent LinkUse // operations that have already been used; set by Apply
	// Revocations is the value that the user's revocation counter had when the link was created.
	// Incrementing the user's counter invalidates the link. Apply sets this field.
	Revocations uint64
	Changed     uint64 // set by Apply
}

func (o *Link) changed() uint64 { return o.Changed }
func (o *Link) deleteAt() int64 { return o.Expires + millis(OneTimeRetention) }

// LinkApprove is the command that stores a one-time link for break-glass access. It is proposed
// once enough key holders have approved the link. The command also replaces the stored list of
// pending approvals with its Approvals field.
type LinkApprove struct {
	Approvals []AccessApproval
	MAC       []byte // MAC of the updated Access object, which stores the approvals
	Link      Link
}

// LinkLogin logs a user in with a one-time link that permits LinkSession. It marks that operation
// as used, and stores the new token.
type LinkLogin struct {
	Hash  []byte
	User  string
	Token Token
}

// ObjLink returns the database key of a one-time link, "link/HEX", given the hash of the link's
// code.
func ObjLink(hash []byte) string { return "link/" + hex.EncodeToString(hash) }

// MACDomain implements MACed.
func (Link) MACDomain() string { return "hizo/mac/link/1" }

// MACBody implements MACed. It covers what the link permits and for which user, but not the fields
// that Apply sets.
func (l Link) MACBody() []byte {
	return tuple(nil).bytes(l.Hash).text(l.User).number(uint64(l.Uses)).flag(l.Replace).text(l.By).number(uint64(l.Expires))
}

// Remaining returns the operations that the link still permits.
func (l Link) Remaining() LinkUse { return l.Uses &^ l.Spent }

// Link returns the one-time link with the given code hash, even if the link was used or revoked.
func (s *Store) Link(hash []byte) (Link, bool) { return read[Link](s, ObjLink(hash)) }

// LinkValid reports whether the given user can use a one-time link. The link's User field must be
// that user or empty. The user must be enabled, and the user's credentials must not have been
// revoked since the link was created.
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

// spendLink marks one operation of a one-time link as used by the given user.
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
