package auth

import (
	"errors"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// maxKeySet is the maximum size of a JSON Web Key Set, in bytes. It matches the server's limit.
const maxKeySet = 256 << 10

type issuerCmd struct {
	Put    issuerPutCmd    `cmd:"" help:"Trust an identity provider to log in workloads, or change its settings."`
	List   issuerListCmd   `cmd:"" help:"List the trusted identity providers."`
	Show   issuerShowCmd   `cmd:"" help:"Show the settings of an identity provider."`
	Delete issuerDeleteCmd `cmd:"" help:"Stop trusting an identity provider and revoke all tokens issued through it."`
}

type issuerPutCmd struct {
	Name string `arg:"" help:"Name of the issuer in this cluster."`

	URL         string `name:"url" xor:"whose" placeholder:"URL" help:"HTTPS URL of the issuer, as it appears in the iss claim."`
	GitHub      bool   `name:"github" xor:"whose" help:"Use the preset for GitHub Actions, which sets the URL, RS256 and --once."`
	GitLab      bool   `name:"gitlab" xor:"whose" help:"Use the preset for gitlab.com, which sets the URL, RS256 and --once."`
	TrustDomain string `xor:"whose" placeholder:"NAME" help:"SPIFFE trust domain, such as example.org. Requires --bundle."`

	Keys       string `xor:"keys" type:"path" placeholder:"FILE" help:"File with the provider's public keys (JWKS). The cluster uses these keys until the next \"auth issuer put\"."`
	KeysURL    string `name:"keys-url" xor:"keys" placeholder:"URL" help:"URL of the provider's public keys (default: found by OpenID Connect discovery)."`
	Bundle     string `xor:"keys" type:"path" placeholder:"FILE" help:"Trust bundle for --trust-domain, as SPIFFE JSON or PEM certificates."`
	CA         string `name:"ca" type:"path" placeholder:"FILE" help:"CA certificate of the issuer's server, in PEM (default: the system's trusted CAs)."`
	AllowLocal bool   `help:"Allow fetching the provider's keys from loopback and link-local addresses."`

	Audience     []string     `placeholder:"TEXT" help:"Required aud claim of the provider's tokens (default: this cluster)."`
	Algorithm    []string     `placeholder:"ALG" help:"Accepted signature algorithms (default: RS256,ES256)."`
	Once         bool         `help:"Accept each token for one login only."`
	MaxAge       cli.Duration `placeholder:"DURATION" help:"Maximum age of an accepted token (default: 25h)."`
	RevokeLogins bool         `help:"Revoke all tokens issued through this identity provider."`
}

// Issuer URLs of the identity providers that have a dedicated flag.
const (
	GitHubIssuer = "https://token.actions.githubusercontent.com"
	GitLabIssuer = "https://gitlab.com"
)

func (c *issuerPutCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.CheckRecordedURL("--keys-url", c.KeysURL); err != nil {
		return err
	}
	in := &hizov1.Issuer{
		Name: c.Name, Kind: "oidc", Url: c.URL, KeysUrl: c.KeysURL, AllowLocal: c.AllowLocal, Audiences: c.Audience,
		Algorithms: c.Algorithm, Once: c.Once, MaxAgeSeconds: c.MaxAge.Seconds(),
	}
	keys := c.Keys
	switch {
	case c.GitHub:
		in.Url, in.Once = GitHubIssuer, true
	case c.GitLab:
		in.Url, in.Once = GitLabIssuer, true
	case c.TrustDomain != "":
		in.Kind, in.Url = "spiffe", "spiffe://"+c.TrustDomain
		if keys = c.Bundle; keys == "" {
			return errors.New(
				"a trust domain needs its trust bundle: --bundle FILE (spire-server bundle show -format spiffe)")
		}
	case c.URL == "":
		return errors.New("no identity provider is given: pass --url URL, --github, --gitlab, or --trust-domain NAME")
	}
	if c.Bundle != "" && c.TrustDomain == "" {
		return errors.New("--bundle belongs to --trust-domain: pass the keys of another issuer with --keys")
	}
	if (c.GitHub || c.GitLab) && len(in.Algorithms) == 0 {
		in.Algorithms = []string{"RS256"}
	}
	var err error
	if keys != "" {
		if in.Keys, err = cli.ReadFile(keys, maxKeySet); err != nil {
			return fmt.Errorf("keys of the issuer: %w", err)
		}
	}
	if c.CA != "" {
		if in.Ca, err = cli.ReadFile(c.CA, maxKeySet); err != nil {
			return fmt.Errorf("CA of the issuer: %w", err)
		}
	}
	out, err := cl.Issuers().PutIssuer(s.Ctx, &hizov1.PutIssuerRequest{Issuer: in, RevokeLogins: c.RevokeLogins})
	return s.ShowResult(out, err, issuerTable(out))
}

func issuerTable(i *hizov1.Issuer) cli.Table {
	return cli.Table{Rows: [][]string{
		{"issuer", i.GetName()},
		{"kind", i.GetKind()},
		{"url", i.GetUrl()},
		{"audiences", strings.Join(i.GetAudiences(), ", ")},
		{"algorithms", strings.Join(i.GetAlgorithms(), ", ")},
		{"keys", keysOf(i)},
		{"each token", map[bool]string{true: "logs in once", false: "logs in while it lasts"}[i.GetOnce()]},
		{"max age", cli.FormatSeconds(i.GetMaxAgeSeconds())},
		{"by", i.GetBy()},
		{"created", cli.FormatTime(i.GetCreatedUnix())},
	}}
}

// keysOf describes the source of an issuer's public keys.
func keysOf(i *hizov1.Issuer) string {
	switch {
	case i.GetKind() == "spiffe":
		return "trust bundle"
	case len(i.GetKeys()) > 0:
		return "from a file"
	case i.GetKeysUrl() != "":
		return i.GetKeysUrl()
	}
	return "by discovery"
}

type issuerListCmd struct{}

func (issuerListCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Issuers().ListIssuers(s.Ctx, &hizov1.ListIssuersRequest{})
	t := cli.Table{Head: []string{"ISSUER", "KIND", "URL", "ONCE", "CREATED"}}
	for _, i := range l.GetIssuers() {
		t.Add(i.GetName(), i.GetKind(), i.GetUrl(), cli.YesNo(i.GetOnce()), cli.FormatTime(i.GetCreatedUnix()))
	}
	return s.ShowResult(l, err, t)
}

type issuerShowCmd struct {
	Name string `arg:"" help:"Name of the issuer."`
}

func (c *issuerShowCmd) Run(s *cli.Session, cl *client.Client) error {
	i, err := cl.Issuers().GetIssuer(s.Ctx, &hizov1.GetIssuerRequest{Name: c.Name})
	t := issuerTable(i)
	if failure := i.GetFetchFailure(); failure != "" {
		t.Add("warning", "the provider's keys cannot be fetched: "+failure)
	}
	if at := i.GetUnknownKeyUnix(); at != 0 {
		text := "a token with an unknown key came at " + cli.FormatTime(at)
		if len(i.GetKeys()) > 0 {
			text += ": if the provider has new keys, run `hizo auth issuer put` with them"
		}
		t.Add("warning", text)
	}
	return s.ShowResult(i, err, t)
}

type issuerDeleteCmd struct {
	Name string `arg:"" help:"Name of the issuer."`
	Yes  bool   `help:"Skip the confirmation prompt."`
}

func (c *issuerDeleteCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm(fmt.Sprintf("Delete the issuer %s and revoke all tokens issued through it?", c.Name),
		c.Yes); err != nil {
		return err
	}
	r, err := cl.Issuers().DeleteIssuer(s.Ctx, &hizov1.DeleteIssuerRequest{Name: c.Name})
	return s.ShowResult(r, err, cli.Pair("deleted", c.Name))
}
