package fsm

import (
	"bytes"
	"encoding/hex"
	"slices"
	"strings"
)

// Token is an access token, issued at login and sent with each request. Only its hash is stored.
type Token struct {
	Hash      []byte
	Principal string
	// login method, such as "password", "secret-id", "certificate", "enrollment", "oidc" or
	// "spiffe"
	Method     string
	Issued     int64
	Expires    int64
	MaxExpires int64
	MAC        []byte

	// Issuer and the following fields are set when a workload logs in through an external identity
	// provider. They name an Issuer object and a ClaimBinding object. Deleting or recreating either
	// object invalidates the token. Single sign-on logins also use IssuerEpoch and BindingEpoch
	// (see sso.go).
	Issuer       string
	IssuerEpoch  uint64
	Binding      string
	BindingEpoch uint64
	// Claims holds, in sorted order, the verified claims that were copied from the identity
	// provider's token. The ClaimBinding selects which claims are copied.
	Claims  []Claim
	Groups  []string // the user's groups at the single sign-on provider, sorted, without "group/"
	Changed uint64
}

// storedToken is the stored form of a Token. Its Revocations field holds the principal's revocation
// count at the time of the login (see revocationCount).
type storedToken struct {
	Token       Token
	Revocations uint64
	LeasesUntil int64 // cluster time until which the token, even if expired, can renew and revoke its leases
}

func (o *storedToken) changed() uint64 { return o.Token.Changed }

// revocationCount holds a principal's two revocation counters, one for tokens and one for
// credentials. Each token or credential stores the value that its counter had when it was issued,
// and is valid only while the counter keeps that value. Incrementing a counter therefore revokes
// all tokens, or all credentials, with one write.
type revocationCount struct {
	Tokens      uint64
	Credentials uint64 // revocation count for client certificates and secret IDs
	Changed     uint64
}

func (o *revocationCount) changed() uint64 { return o.Changed }

// Login stores a token. If SecretID is set, the login consumes that one-time secret ID. A retry
// with the same request ID and client key revokes the first token and stores the new one.
type Login struct {
	Token     Token
	SecretID  []byte // hash of the secret ID, or empty
	ClientKey []byte // hash of a random number that the client chose for this login
	// Certificate identifies the key of the client certificate that was used, or is empty. The
	// certificate must belong to the principal and must not be revoked. The token cannot be renewed
	// beyond the certificate's expiry.
	Certificate []byte
	// Assertion is the hash of the token or certificate with which a workload proved its identity.
	// If the issuer's assertions are single-use, the hash is stored until AssertionExpires.
	Assertion        []byte
	AssertionExpires int64
	// AssertionIssued is the earliest time at which the assertion (the workload's external token or
	// certificate) could have been used to log in.
	AssertionIssued int64
	// ReplaceToken allows another login with a secret ID that was already used. The new token
	// replaces the token from the earlier login. The secret ID and the earlier token must still be
	// valid, and ClientKey must be the same as before.
	ReplaceToken bool
}

// TokenRevoke revokes the token with the given Hash, or all tokens of the given Principal. If
// Credentials is set, it also revokes the principal's client certificates and unused secret IDs.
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

// ObjToken returns the database key of a token, "token/HEX". Once the token is revoked, Store.Index
// returns 0 for this key.
func ObjToken(hash []byte) string { return "token/" + hex.EncodeToString(hash) }

func objRevocations(principal string) string { return "generation/" + principal }

// MACDomain implements MACed.
func (Token) MACDomain() string { return "hizo/mac/token/1" }

// MACBody implements MACed. It covers every field except Changed.
func (t Token) MACBody() []byte {
	return tuple(nil).bytes(t.Hash).text(t.Principal).text(t.Method).
		number(uint64(t.Issued)).number(uint64(t.Expires)).number(uint64(t.MaxExpires)).
		text(t.Issuer).number(t.IssuerEpoch).text(t.Binding).number(t.BindingEpoch).claims(t.Claims).texts(t.Groups)
}

// Token returns the token with the given hash. It returns false if the token does not exist or was
// revoked. The returned token may have expired, so compare its Expires field with Store.Time.
func (s *Store) Token(hash []byte) (Token, bool) {
	t, ok := readAlive[storedToken](s, ObjToken(hash))
	return t.Token, ok
}

func revocationsOf(f finder, principal string) revocationCount {
	return valueOf[revocationCount](f, objRevocations(principal))
}

// alive reports whether the object o is not revoked. Tokens, client certificates and secret IDs are
// revoked by incrementing their principal's revocationCount. A token is also revoked by deleting
// the issuer, claim binding or credential that was used to obtain it. For all other types of
// objects, alive returns true.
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

// readAlive is like read, but treats a revoked object as absent.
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

// putToken stores a token for an enabled principal. It checks the token's expiry again, rather than
// trusting the node that proposed the command.
func (t *tx) putToken(token Token) Code {
	if !isHash(token.Hash) {
		return CodeInvalid
	}
	if code := t.checkCaller(token); code != CodeOK {
		return code
	}
	name := ObjToken(token.Hash)
	if t.lookup(name) != nil {
		return CodeExists
	}
	token.Changed = t.index
	t.put(name, &storedToken{Token: token, Revocations: revocationsOf(t, token.Principal).Tokens})
	return CodeOK
}

// checkCaller checks that the token's principal is enabled and that the token has not expired.
func (t *tx) checkCaller(token Token) Code {
	if !isIdentity(token.Principal) || token.MaxExpires < token.Expires {
		return CodeInvalid
	}
	if token.Expires <= t.time {
		return CodeExpired
	}
	return t.enabled(token.Principal)
}

// dropToken revokes one token. It returns false if the token was absent or already revoked.
func (t *tx) dropToken(hash []byte) bool {
	name := ObjToken(hash)
	have := find[storedToken](t, name)
	if have == nil {
		return false
	}
	live := alive(t, have)
	t.del(name)
	return live
}

// apply stores a token. If the command is a retry, apply also revokes the token that the original
// request stored, whose response may have been lost. As a result, one login never yields two valid
// tokens.
func (b *Login) apply(t *tx) outcome {
	if b.ReplaceToken {
		return b.replaceToken(t)
	}
	out := b.authenticate(t)
	if out.Code != CodeOK {
		return out
	}
	if code := t.putToken(b.Token); code != CodeOK {
		return reject(code)
	}
	return out
}

// authenticate checks the credential of a login, and records its use.
func (b *Login) authenticate(t *tx) outcome {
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
			used.Used, used.UsedRequest, used.UsedClient, used.UsedToken = true, t.cmd.Request,
				b.ClientKey, b.Token.Hash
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
		t.recordUse(b.Token.Principal) // no other credential was used, so this is a password login
	}
	if b.Token.Binding != "" || b.Token.Issuer != "" {
		first := t.checkFederated(b)
		if first.Code != CodeOK {
			return first
		}
		out.Duplicate, out.replaced = out.Duplicate || first.Duplicate, out.replaced || first.replaced
	}
	return out
}

// replaceToken handles a repeated login with the same secret ID, by replacing the earlier token. A
// secret ID thus has one valid token at a time, and revoking that token prevents further logins
// with the secret ID.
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
	if t.cmd.Attempt < have.Replaced { // the client has given up on this request, and has made another
		return reject(CodeRequestReused)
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
	used.UsedToken, used.Replaced, used.Changed = b.Token.Hash, t.cmd.Attempt, t.index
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
	return done()
}

// revokeTokens revokes all tokens of a principal. They remain stored until they expire.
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

// revokeTokensExcept revokes all tokens of a principal, except the token whose hash is `keep`. It
// does not update the kept token's Changed field, so that in-flight requests made with that token
// still succeed.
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

// A job can run for longer than its token is valid, and must still be able to manage its leases. A
// token that has obtained or renewed a lease is therefore retained until the lease's maximum
// expiry. After the token has expired, it can be used only to renew leases, revoke leases and log
// out. A revoked token cannot be used at all.

// deleteAt returns the cluster time at which the token is deleted.
func (o *storedToken) deleteAt() int64 {
	return max(o.Token.Expires, o.LeasesUntil) + millis(TokenRetention)
}

// LeasesUntil returns the cluster time until which a token can renew and revoke its leases, even
// after the token has expired. It returns 0 if the token had no leases, or was revoked.
func (s *Store) LeasesUntil(hash []byte) int64 {
	t, _ := readAlive[storedToken](s, ObjToken(hash))
	return t.LeasesUntil
}

// retainTokenForLease delays the deletion of the caller's token until the lease's maximum expiry.
func (t *tx) retainTokenForLease(l *Lease) {
	for _, read := range t.cmd.Reads {
		if strings.HasPrefix(read.Object, ObjToken(nil)) {
			t.retainToken(read.Object, l.MaxExpires)
		}
	}
}

// retainToken extends a token's LeasesUntil time. It does not update the token's Changed index, so
// that in-flight requests made with that token still succeed.
func (t *tx) retainToken(name string, until int64) {
	have := find[storedToken](t, name)
	if have == nil || have.LeasesUntil >= until {
		return
	}
	next := *have
	next.LeasesUntil = until
	t.put(name, &next)
}

// allowedAfterExpiry reports whether the current command is allowed with an expired token.
func (t *tx) allowedAfterExpiry(o *storedToken) bool {
	if o.LeasesUntil <= t.time {
		return false
	}
	held := func(id [16]byte) bool {
		l := find[Lease](t, ObjLease(id))
		if l == nil {
			return true // allow the command, so that it fails later with CodeNotFound
		}
		return l.Principal == o.Token.Principal && l.Issued < o.Token.Expires && l.MaxExpires <= o.LeasesUntil
	}
	switch b := t.cmd.Body.(type) {
	case *LeaseRenew:
		return held(b.ID)
	case *LeaseRevoke:
		// An expired token may revoke all leases of its own login (LoginScope). That is not allowed
		// for a token obtained through an external identity provider. Such a token shares its
		// LoginScope with later logins, so it would revoke their leases too.
		if b.Of == LeasesOfLogin {
			return o.Token.Issuer == "" && b.Name == LoginScope(o.Token)
		}
		return b.Of == "" && held(b.ID)
	case *TokenRevoke:
		return bytes.Equal(b.Hash, o.Token.Hash)
	case nil: // a command without a body only writes audit records; allow it for denials and failures
		return !slices.ContainsFunc(t.cmd.Audits, func(a Audit) bool { return a.Decision == Allowed })
	}
	return false
}
