package settings

import (
	"context"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

// Workload is the identity of a job or service.
type Workload struct {
	Disabled bool `yaml:"disabled" help:"Disable the workload. Removing this key does not enable it."`
}

func (s *state) readWorkloads(ctx context.Context, vault string) error {
	list, err := s.cl.Identities().ListWorkloads(ctx, &hizov1.ListIdentitiesRequest{Vault: vault})
	for _, w := range list.GetIdentities() {
		s.Workloads[strings.TrimPrefix(w.GetPrincipal(), "workload/")] = &Workload{Disabled: w.GetDisabled()}
		for _, r := range w.GetVaultRoles() {
			s.roles[w.GetPrincipal()] = append(s.roles[w.GetPrincipal()], r.GetRole()+" in vault "+r.GetVault())
		}
	}
	return err
}

func (p *Plan) writeWorkload(n string, old, next *Workload) {
	if old == nil {
		add(p, "create workload "+n, p.cl.Identities().CreateWorkload, &hizov1.CreateWorkloadRequest{Name: n})
	}
	if next.Disabled {
		add(p, "disable workload "+n, p.cl.Identities().DisableWorkload, &hizov1.DisableRequest{Name: n})
	}
}

// Issuer is an identity provider of workloads.
type Issuer struct {
	URL         string   `yaml:"url" help:"HTTPS URL of the issuer, as in the iss claim."`
	TrustDomain string   `yaml:"trust-domain" help:"SPIFFE trust domain. Requires bundle."`
	Keys        string   `yaml:"keys" file:"" help:"The provider's public keys (JWKS)."`
	KeysURL     string   `yaml:"keys-url" help:"URL of the provider's public keys."`
	Bundle      string   `yaml:"bundle" file:"" help:"Trust bundle of the trust domain."`
	CA          string   `yaml:"ca" file:"" help:"CA certificate of the issuer's server, in PEM."`
	AllowLocal  bool     `yaml:"allow-local" help:"Allow fetching keys from loopback and link-local addresses."`
	Audience    []string `yaml:"audience" help:"Accepted aud claims (default: this cluster)."`
	Algorithm   []string `yaml:"algorithm" enum:"RS256,RS384,RS512,PS256,PS384,PS512,ES256,ES384,ES512,EdDSA" default:"[ES256 RS256]" help:"Accepted algorithms."`
	Once        bool     `yaml:"once" help:"Accept each token for one login only."`
	MaxAge      Duration `yaml:"max-age" default:"25h" help:"Maximum age of an accepted token."`
}

func (i *Issuer) check(c checker) {
	if i.TrustDomain+i.Bundle != "" {
		c.require(i.TrustDomain != "" && i.Bundle != "" && i.URL+i.Keys+i.KeysURL == "",
			"set trust-domain and bundle together, and without url, keys and keys-url")
	} else {
		c.require(strings.HasPrefix(i.URL, "https://"), "expected a url that starts with https://", "url")
		c.require(i.Keys == "" || i.KeysURL == "", "set only one of keys and keys-url", "keys-url")
	}
	c.require(i.MaxAge != "0s", "expected at least 1s", "max-age")
}

func (s *state) readIssuers(ctx context.Context) error {
	list, err := s.cl.Issuers().ListIssuers(ctx, &hizov1.ListIssuersRequest{})
	for _, item := range list.GetIssuers() {
		in, err := s.cl.Issuers().GetIssuer(ctx, &hizov1.GetIssuerRequest{Name: item.GetName()})
		if err != nil {
			return err
		}
		i := &Issuer{
			URL: in.GetUrl(), Keys: string(in.GetKeys()), KeysURL: in.GetKeysUrl(), CA: string(in.GetCa()),
			AllowLocal: in.GetAllowLocal(), Audience: in.GetAudiences(), Algorithm: in.GetAlgorithms(),
			Once: in.GetOnce(), MaxAge: duration(in.GetMaxAgeSeconds()),
		}
		if in.GetKind() == "spiffe" {
			i.TrustDomain, i.Bundle, i.URL, i.Keys = strings.TrimPrefix(i.URL, "spiffe://"), i.Keys, "", ""
		}
		s.Issuers[in.GetName()] = i
	}
	s.omitDefaultAudience(s.Issuers)
	return err
}

// omitDefaultAudience removes the audience that names this cluster, so that files suit any cluster.
func (s *state) omitDefaultAudience(issuers map[string]*Issuer) {
	for _, i := range issuers {
		if slices.Equal(i.Audience, []string{s.audience}) {
			i.Audience = nil
		}
	}
}

func (p *Plan) writeIssuer(n string, old, next *Issuer) {
	if next == nil {
		add(p, "delete issuer "+n, p.cl.Issuers().DeleteIssuer, &hizov1.DeleteIssuerRequest{Name: n})
		return
	}
	out := &hizov1.Issuer{
		Name: n, Kind: "oidc", Url: next.URL, Keys: []byte(next.Keys), KeysUrl: next.KeysURL, Ca: []byte(next.CA),
		AllowLocal: next.AllowLocal, Audiences: next.Audience, Algorithms: next.Algorithm, Once: next.Once,
		MaxAgeSeconds: next.MaxAge.seconds(),
	}
	if next.TrustDomain != "" {
		out.Kind, out.Url, out.Keys = "spiffe", "spiffe://"+next.TrustDomain, []byte(next.Bundle)
	}
	if old != nil { // otherwise those whom only the old settings let in would get what the new pipelines give
		p.note("the tokens that were issued through issuer %s are revoked: its jobs must log in again", n)
	}
	add(p, "put issuer "+n, p.cl.Issuers().PutIssuer, &hizov1.PutIssuerRequest{Issuer: out, RevokeLogins: old != nil})
}

// Binding lets an issuer's tokens log in as a workload.
type Binding struct {
	Issuer    string            `yaml:"issuer" required:"" help:"The issuer that signs the tokens."`
	Workload  string            `yaml:"workload" required:"" help:"A workload of the same vault, without VAULT/."`
	Match     map[string]string `yaml:"match" help:"Claims that must have these values."`
	Condition string            `yaml:"condition" file:"" help:"Cedar expression over context.claims."`
	Carry     []string          `yaml:"carry" help:"Additional claims to pass to policies."`
	MaxTTL    Duration          `yaml:"max-ttl" default:"1h" help:"Maximum lifetime of a token."`
}

func (b *Binding) check(c checker) {
	c.refer(id{"issuers", b.Issuer}, "issuer")
	c.referToWorkload(b.Workload, "workload")
	c.require(b.Condition != "" || len(b.Match) > 0, "this would accept every token: add match or condition")
	c.require(b.MaxTTL != "0s" && b.MaxTTL.seconds() <= day, "expected 1s to 24h", "max-ttl")
	if b.Condition != "" {
		c.report(cedarError(errorOf(policy.ParseCondition(b.Condition)), b.Condition, "context"), "condition")
	}
}

func (c checker) referToWorkload(short string, at ...string) {
	c.require(!strings.Contains(short, "/"), "expected a workload of this vault: name it without a prefix", at...)
	c.refer(id{"workloads", name.VaultOf(c.name) + "/" + short}, at...)
}

func (s *state) readBindings(ctx context.Context, vault string) error {
	list, err := s.cl.Issuers().ListBindings(ctx, &hizov1.ListBindingsRequest{Vault: vault})
	for _, b := range list.GetBindings() {
		if b.GetCondition() != "" { // the list truncates it
			if b, err = s.cl.Issuers().GetBinding(ctx, &hizov1.GetBindingRequest{Name: b.GetName()}); err != nil {
				return err
			}
		}
		match := map[string]string{}
		for _, claim := range b.GetMatch() {
			match[claim.GetName()] = claim.GetValue()
		}
		s.Bindings[b.GetName()] = &Binding{
			Issuer: b.GetIssuer(), Workload: strings.TrimPrefix(b.GetWorkload(), vault+"/"), Match: match,
			Condition: b.GetCondition(), Carry: b.GetCarry(), MaxTTL: duration(b.GetMaxTtlSeconds()),
		}
	}
	return err
}

func (p *Plan) writeBinding(n string, _, next *Binding) {
	if next == nil {
		add(p, "delete binding "+n, p.cl.Issuers().DeleteBinding, &hizov1.DeleteBindingRequest{Name: n})
		return
	}
	out := &hizov1.Binding{
		Name: n, Issuer: next.Issuer, Workload: next.Workload, Condition: next.Condition, Carry: next.Carry,
		MaxTtlSeconds: next.MaxTTL.seconds(),
	}
	for _, claim := range keys(next.Match) {
		out.Match = append(out.Match, &hizov1.Claim{Name: claim, Value: next.Match[claim]})
	}
	add(p, "put binding "+n, p.cl.Issuers().PutBinding, &hizov1.PutBindingRequest{Binding: out})
}
