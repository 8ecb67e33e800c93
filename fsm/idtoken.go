package fsm

import "slices"

// The cluster issues OIDC ID tokens to jobs. The state holds the signing keys and the allowed
// audiences. Issued tokens are audited but not stored.

// IDProvider configures the cluster as an OpenID Connect provider. When applied as a command, it
// replaces the previous configuration.
type IDProvider struct {
	URL       string  // issuer URL (the iss claim)
	Publisher string  // workload that may call PublishIDKeys, or empty
	Keys      []IDKey // oldest first
	MAC       []byte
	Changed   uint64
}

// IDKey is an RSA key that signs ID tokens. It is encoded as in RFC 8017, appendix A.1.
type IDKey struct {
	ID         string // key ID (kid)
	Public     []byte // public key in PKCS #1 form
	Private    []byte // private key in PKCS #1 form, encrypted under the cluster's audit key
	Generation uint32 // generation of the audit key that encrypts Private
	SignsFrom  int64  // when the key starts signing, in Unix milliseconds; 0 until the key is published
}

// IDProviderDelete removes the OIDC provider configuration and its keys. The pipelines' audiences
// are kept.
type IDProviderDelete struct{}

// IDAudiences lists the audiences (aud claims) for which the jobs of a CI pipeline may obtain OIDC
// ID tokens. When applied as a command, it replaces the previous list.
type IDAudiences struct {
	Vault, Pipeline string
	Audiences       []IDAudience
	MAC             []byte
	Changed         uint64
}

// IDAudience is one allowed audience of ID tokens.
type IDAudience struct {
	Name    string // value of the aud claim
	Seconds uint32 // lifetime of a token
}

// Limits of ID tokens.
const (
	MaxIDKeys      = 8
	MaxIDAudiences = 32 // maximum per pipeline
)

// ObjIDProvider is the database key of the cluster's only IDProvider.
const ObjIDProvider = "idprovider"

// ObjIDAudiences returns the database key of a pipeline's IDAudiences,
// "idaudiences/VAULT/PIPELINE".
func ObjIDAudiences(vault, pipeline string) string { return "idaudiences/" + vault + "/" + pipeline }

// IDProvider returns the cluster's OIDC provider configuration. The caller may modify the Keys
// slice.
func (s *Store) IDProvider() (IDProvider, bool) {
	p, ok := read[IDProvider](s, ObjIDProvider)
	p.Keys = slices.Clone(p.Keys)
	return p, ok
}

// IDAudiences returns the ID token audiences of a pipeline. The caller may modify the list. The
// result's Vault and Pipeline fields are set from the arguments, not from the stored object. As a
// result, an object that was copied from another pipeline's database key fails MAC verification.
func (s *Store) IDAudiences(vault, pipeline string) (IDAudiences, bool) {
	a, ok := read[IDAudiences](s, ObjIDAudiences(vault, pipeline))
	a.Vault, a.Pipeline, a.Audiences = vault, pipeline, slices.Clone(a.Audiences)
	return a, ok
}

func (b *IDProvider) apply(t *tx) outcome {
	if b.URL == "" || len(b.Keys) == 0 || len(b.Keys) > MaxIDKeys {
		return reject(CodeInvalid)
	}
	next := *b
	next.Changed = t.index
	t.put(ObjIDProvider, &next)
	return done()
}

func (b *IDProviderDelete) apply(t *tx) outcome {
	if t.lookup(ObjIDProvider) == nil {
		return reject(CodeNotFound)
	}
	t.del(ObjIDProvider)
	return done()
}

func (b *IDAudiences) apply(t *tx) outcome {
	switch {
	case len(b.Audiences) > MaxIDAudiences:
		return reject(CodeLimit)
	case t.lookup(ObjPipeline(b.Vault, b.Pipeline)) == nil:
		return reject(CodeNotFound)
	}
	next := *b
	next.Changed = t.index
	t.put(ObjIDAudiences(b.Vault, b.Pipeline), &next)
	return done()
}

func (b *IDProvider) changed() uint64  { return b.Changed }
func (b *IDAudiences) changed() uint64 { return b.Changed }

// MACDomain implements MACed.
func (IDProvider) MACDomain() string { return "hizo/mac/idprovider/1" }

// MACBody implements MACed. It covers the settings and all keys.
func (b IDProvider) MACBody() []byte {
	t := tuple(nil).text(b.URL).text(b.Publisher).number(uint64(len(b.Keys)))
	for _, k := range b.Keys {
		t = t.text(k.ID).bytes(k.Public).bytes(k.Private).number(uint64(k.Generation)).number(uint64(k.SignsFrom))
	}
	return t
}

// MACDomain implements MACed.
func (IDAudiences) MACDomain() string { return "hizo/mac/idaudiences/1" }

// MACBody implements MACed. It covers the pipeline and all audiences.
func (b IDAudiences) MACBody() []byte {
	t := tuple(nil).text(b.Vault).text(b.Pipeline).number(uint64(len(b.Audiences)))
	for _, a := range b.Audiences {
		t = t.text(a.Name).number(uint64(a.Seconds))
	}
	return t
}
