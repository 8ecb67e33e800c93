package fsm

import "encoding/hex"

// A machine can log in with an assertion: a token or certificate from a trusted identity provider,
// called an issuer. A claim binding maps the assertion's claims to a workload. The Hizo token that
// the login returns carries selected claims (Token.Claims).
//
// The node that proposes the login verifies the assertion, because verification requires keys and
// sometimes the network. Apply checks only what depends on Raft log order: that the issuer and the
// binding are unchanged, and that a single-use assertion is used only once.

// Limits for logins through external identity providers.
const (
	MaxIssuers       = 64
	MaxClaimBindings = 2048
	MaxTokenClaims   = 32
)

// Kinds of issuers.
const (
	IssuerOIDC = "oidc" // signs JWTs; Issuer.URL is their iss claim
	// A SPIFFE issuer signs X.509-SVIDs and JWT-SVIDs. Its Issuer.URL is the trust domain, such as
	// "spiffe://example.org".
	IssuerSPIFFE = "spiffe"
)

// Issuer is an external identity provider that the cluster trusts to authenticate machines. The
// public keys of an OIDC issuer come from the Keys or KeysURL field. If both are empty, the keys
// come from the issuer's discovery document.
type Issuer struct {
	Name       string
	Kind       string
	URL        string
	Audiences  []string // accepted audiences; an assertion must name one of them
	Algorithms []string // allowed signature algorithms, by JWS name (RFC 7518, section 3.1)
	Keys       []byte   // a JWKS (RFC 7517, section 5), or the trust bundle of a SPIFFE issuer
	KeysURL    string
	// PEM CA certificates for TLS connections to the issuer; if empty, system roots are used
	CA      []byte
	Local   bool  // allows connections to an issuer at a loopback or link-local address
	Once    bool  // each assertion can be used for only one login
	MaxAge  int64 // maximum age of an assertion since its iat claim, in ms
	By      string
	Created int64
	MAC     []byte

	// Epoch is a Raft index that Apply sets. A token obtained through this issuer is valid only
	// while Token.IssuerEpoch equals Epoch.
	Epoch   uint64
	Changed uint64
}

// ClaimBinding determines which assertions (tokens or certificates) from an issuer may log in as a
// workload. An assertion must have every claim in Match, and must satisfy Condition.
type ClaimBinding struct {
	Name      string // VAULT/NAME
	Issuer    string
	Workload  string   // VAULT/NAME, in the binding's vault
	Match     []Claim  // required claims, compared exactly; sorted by name
	Condition string   // Cedar expression, or empty
	Carry     []string // names of the claims that are copied to the Hizo token at login
	MaxTTL    int64    // maximum token lifetime in ms, including renewals
	By        string
	Created   int64
	MAC       []byte

	// Epoch is a Raft index that Apply sets. A token obtained through this binding is valid only
	// while Token.BindingEpoch equals Epoch.
	Epoch   uint64
	Changed uint64
}

// Claim is one claim of an assertion, as text.
type Claim struct{ Name, Value string }

// IssuerPut creates or updates an issuer. If RevokeTokens is set, all tokens obtained by logging in
// through the issuer are revoked.
type IssuerPut struct {
	Issuer       Issuer
	RevokeTokens bool
}

// IssuerDelete removes an issuer, and revokes all tokens obtained by logging in through it.
type IssuerDelete struct{ Name string }

// ClaimBindingPut creates or updates a claim binding. If Binding.Epoch is NewEpoch, all tokens
// obtained by logging in through the binding are revoked.
type ClaimBindingPut struct{ Binding ClaimBinding }

// NewEpoch asks ClaimBindingPut to replace the binding's epoch instead of keeping it.
const NewEpoch = 1<<64 - 1

// ClaimBindingDelete removes a claim binding, and revokes all tokens obtained by logging in through
// it.
type ClaimBindingDelete struct{ Name string }

// assertion records that a single-use assertion (a token or certificate from an identity provider)
// has been used to log in.
type assertion struct {
	Request [16]byte // request ID of the login, to recognize retries
	Client  []byte
	Token   []byte
	Expires int64
	Changed uint64
}

// Database keys for detecting changes. The object at ObjIssuers changes whenever any issuer
// changes. ObjClaimBindings does the same for claim bindings.
const (
	ObjIssuers       = "issuers"
	ObjClaimBindings = "claimbindings"
)

// ObjIssuer returns the database key of an issuer, "issuer/NAME".
func ObjIssuer(name string) string { return "issuer/" + name }

// ObjClaimBinding returns the database key of a claim binding, "claimbinding/VAULT/NAME".
func ObjClaimBinding(name string) string { return "claimbinding/" + name }

// ObjAssertion returns the database key "assertion/HEX", which marks the single-use assertion with
// this hash as used.
func ObjAssertion(hash []byte) string { return "assertion/" + hex.EncodeToString(hash) }

// AssertionUsed reports whether the single-use assertion with this hash has been used.
func (s *Store) AssertionUsed(hash []byte) bool {
	_, used := read[assertion](s, ObjAssertion(hash))
	return used
}

// Issuer returns the named issuer, and whether it exists.
func (s *Store) Issuer(name string) (Issuer, bool) { return read[Issuer](s, ObjIssuer(name)) }

// Issuers returns all issuers, sorted by name.
func (s *Store) Issuers() []Issuer { return list[Issuer](s, ObjIssuer("")) }

// ClaimBinding returns the named claim binding, and whether it exists.
func (s *Store) ClaimBinding(name string) (ClaimBinding, bool) {
	return read[ClaimBinding](s, ObjClaimBinding(name))
}

// ClaimBindings returns all claim bindings, sorted by name.
func (s *Store) ClaimBindings() []ClaimBinding { return list[ClaimBinding](s, ObjClaimBinding("")) }

func (o *Issuer) changed() uint64       { return o.Changed }
func (o *ClaimBinding) changed() uint64 { return o.Changed }
func (o *assertion) changed() uint64    { return o.Changed }
func (o *assertion) deleteAt() int64    { return o.Expires }

// MACDomain implements MACed.
func (Issuer) MACDomain() string { return "hizo/mac/issuer/1" }

// MACBody implements MACed. It covers every field that determines which assertions are accepted.
func (i Issuer) MACBody() []byte {
	t := tuple(nil).text(i.Name).text(i.Kind).text(i.URL)
	return t.texts(i.Audiences).texts(i.Algorithms).bytes(i.Keys).text(i.KeysURL).bytes(i.CA).
		flag(i.Local).flag(i.Once).number(uint64(i.MaxAge)).text(i.By)
}

// MACDomain implements MACed.
func (ClaimBinding) MACDomain() string { return "hizo/mac/claimbinding/1" }

// MACBody implements MACed. It covers every field that affects who can log in through the binding,
// and which token they get.
func (b ClaimBinding) MACBody() []byte {
	return tuple(nil).text(b.Name).text(b.Issuer).text(b.Workload).claims(b.Match).text(b.Condition).
		texts(b.Carry).number(uint64(b.MaxTTL)).text(b.By)
}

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
			// Each issuer needs a unique URL, because a login finds its issuer's public keys by
			// URL.
			return reject(CodeExists)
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
	vault := vaultOfName(c.Name)
	if vault == "" || vault != vaultOfName(c.Workload) || c.MaxTTL <= 0 || len(c.Match) == 0 && c.Condition == "" {
		return reject(CodeInvalid)
	}
	if t.lookup(ObjIssuer(c.Issuer)) == nil || t.lookup(ObjWorkload(c.Workload)) == nil {
		return reject(CodeNotFound)
	}
	name := ObjClaimBinding(c.Name)
	c.Created, c.Epoch, c.Changed = t.time, t.index, t.index
	if have := find[ClaimBinding](t, name); have != nil {
		c.Created = have.Created
		if b.Binding.Epoch != NewEpoch {
			c.Epoch = have.Epoch
		}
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

// bindingValid reports whether the issuer and the claim binding that were used to obtain the token
// t still exist, with unchanged Epoch values. It does not check the token's claims. The node that
// handles a request does that.
func bindingValid(f finder, t *Token) bool {
	if t.Binding == "" {
		return true
	}
	b := find[ClaimBinding](f, ObjClaimBinding(t.Binding))
	i := find[Issuer](f, ObjIssuer(t.Issuer))
	return b != nil && i != nil && b.Epoch == t.BindingEpoch && i.Epoch == t.IssuerEpoch &&
		b.Issuer == t.Issuer && ObjWorkload(b.Workload) == t.Principal
}

// certificateValid reports whether the client certificate that a token was issued for still exists.
func certificateValid(f finder, t *Token) bool {
	if t.Binding != "" || len(t.Claims) != 1 || t.Claims[0].Name != ClaimCertificate {
		return true
	}
	name := prefixCertificate + t.Claims[0].Value
	return f.lookup(name) != nil && originOf(f, name).Epoch == t.BindingEpoch
}

// checkFederated validates a login with an assertion from an identity provider.
func (t *tx) checkFederated(b *Login) outcome {
	token := &b.Token
	if token.Issuer == "" || token.Binding == "" || len(token.Claims) > MaxTokenClaims {
		return reject(CodeInvalid)
	}
	if !bindingValid(t, token) {
		return reject(CodeNotFound)
	}
	if binding := find[ClaimBinding](t,
		ObjClaimBinding(token.Binding)); token.MaxExpires > token.Issued+binding.MaxTTL {
		return reject(CodeInvalid)
	}
	if b.AssertionExpires != 0 && b.AssertionExpires <= t.time {
		return reject(CodeExpired)
	}
	if !find[Issuer](t, ObjIssuer(token.Issuer)).Once {
		return done()
	}
	if !isHash(b.Assertion) || b.AssertionExpires <= t.time || b.AssertionIssued <= t.historyLostUntil() ||
		!t.admitAssertion(b) {
		return reject(CodeExpired)
	}
	out := done()
	name := ObjAssertion(b.Assertion)
	if have := find[assertion](t, name); have != nil {
		if have.Request != t.cmd.Request || t.cmd.Request == [16]byte{} || string(have.Client) != string(b.ClientKey) {
			return reject(CodeUsed)
		}
		t.dropToken(have.Token)
		out.Duplicate, out.replaced = true, true
	}
	t.put(name, &assertion{
		Request: t.cmd.Request, Client: b.ClientKey, Token: token.Hash, Expires: b.AssertionExpires, Changed: t.index,
	})
	return out
}

// historyLostUntil returns the cluster time of the most recent restore from a backup or disaster
// recovery. Both operations lose the newest Raft log entries, so records of events before that time
// may be missing.
func (t *tx) historyLostUntil() (until int64) {
	if c := t.cluster(); c != nil && len(c.Restored) > 0 {
		until = c.Restored[len(c.Restored)-1].Time
	}
	if r := find[Recovery](t, ObjRecovered); r != nil {
		until = max(until, r.Recovered.At)
	}
	return until
}
