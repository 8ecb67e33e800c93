package fsm

import "encoding/hex"

// Token is what a login returns and each request carries. Only its hash is stored.
type Token struct {
	Hash       []byte
	Principal  string
	Method     string // "password", "secret-id", "certificate", "enrolment", "oidc", "spiffe"
	Issued     int64
	Expires    int64
	MaxExpires int64
	MAC        []byte

	// Set for a login by a workload identity. Once the issuer or the binding is deleted or
	// recreated, the token is invalid. Single sign-on uses the two numbers too (sso.go).
	Issuer       string
	IssuerEpoch  uint64
	Binding      string
	BindingEpoch uint64
	Claims       []Claim // verified, as many as the binding keeps, sorted
	Changed      uint64
}

// storedToken is a token with its principal's revocation count at the time of the login.
type storedToken struct {
	Token       Token
	Revocations uint64
	LeasesUntil int64 // cluster time; see token_lease.go
}

func (o *storedToken) changed() uint64 { return o.Token.Changed }

// revocationCount says how often all tokens of a principal were revoked, and how often all its
// credentials. A token is dead if it was issued under another count. So revoking all of them is one
// write, however many there are.
type revocationCount struct {
	Tokens      uint64
	Credentials uint64 // client certificates and one-time secret ids
	Changed     uint64
}

func (o *revocationCount) changed() uint64 { return o.Changed }

// Login stores a token. With SecretID it uses up that one-time secret id. A retry with the same
// request id and client key revokes the first token and stores the new one.
type Login struct {
	Token     Token
	SecretID  []byte // hash, or empty
	ClientKey []byte // hash of a random number that the client chose for this login
	// Certificate is the key of the client certificate that was used, or empty. The certificate
	// must belong to the principal and must not be revoked, and the token can't be renewed beyond
	// its end.
	Certificate []byte
	// Assertion is the hash of the token or certificate by which a workload proved its identity. If
	// the issuer allows each assertion one login, it is remembered until AssertionExpires.
	Assertion        []byte
	AssertionExpires int64
	AssertionIssued  int64 // cluster time; the assertion can't have logged in before
	// ReplaceToken replaces the token of a used secret id. The secret id and that token must still be
	// valid, and the client key the same.
	ReplaceToken bool
}

// TokenRevoke revokes one token (Hash), or all tokens of a principal. With Credentials it also
// revokes the principal's client certificates and unused secret ids.
type TokenRevoke struct {
	Hash        []byte
	Principal   string
	Credentials bool
}

// TokenRenew sets the expiry of a token, up to its MaxExpires.
type TokenRenew struct {
	Hash    []byte
	Expires int64
	MAC     []byte
}

// ObjToken returns the key "token/HEX" of a token. Its index is 0 once it is revoked.
func ObjToken(hash []byte) string { return "token/" + hex.EncodeToString(hash) }

func objRevocations(principal string) string { return "generation/" + principal }

// MACDomain implements MACed.
func (Token) MACDomain() string { return "hizo/mac/token/1" }

// MACBody implements MACed. It covers everything but the index of the last change.
func (t Token) MACBody() []byte {
	return tuple(nil).bytes(t.Hash).text(t.Principal).text(t.Method).
		number(uint64(t.Issued)).number(uint64(t.Expires)).number(uint64(t.MaxExpires)).
		text(t.Issuer).number(t.IssuerEpoch).text(t.Binding).number(t.BindingEpoch).claims(t.Claims)
}

// Token returns a token that was not revoked. It may have expired: compare Expires with Time.
func (s *Store) Token(hash []byte) (Token, bool) {
	t, ok := readAlive[storedToken](s, ObjToken(hash))
	return t.Token, ok
}

func revocationsOf(f finder, principal string) revocationCount {
	if g := find[revocationCount](f, objRevocations(principal)); g != nil {
		return *g
	}
	return revocationCount{}
}

// alive says whether an object still counts. A token, client certificate or secret id is dead once
// all of its principal were revoked; a token also once its issuer, binding or client certificate is
// gone. All other objects live until they are deleted.
func alive(f finder, o object) bool {
	switch o := o.(type) {
	case *storedToken:
		return revocationsOf(f, o.Token.Principal).Tokens == o.Revocations && bindingValid(f, &o.Token) &&
			certificateValid(f, &o.Token) && secretIDValid(f, &o.Token) && ssoValid(f, &o.Token)
	case *Certificate:
		return revocationsOf(f, o.Principal).Credentials == o.Revocations
	case *SecretID:
		return revocationsOf(f, ObjWorkload(o.Workload)).Credentials == o.Revocations
	}
	return true
}

// listAlive lists objects that were not revoked.
func listAlive[T any](s *Store, prefix string) []T {
	var out []T
	for _, o := range s.scan(prefix, "") {
		s.mu.RLock()
		live := alive(s, o)
		s.mu.RUnlock()
		if live {
			out = append(out, *o.(*T))
		}
	}
	return out
}

// readAlive reads an object of the committed state and takes a revoked one for absent.
func readAlive[T any](s *Store, name string) (T, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	o := find[T](s, name)
	if o == nil || !alive(s, o) {
		var none T
		return none, false
	}
	return *o, true
}
