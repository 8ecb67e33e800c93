package auth

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type ssoCmd struct {
	Put    ssoPutCmd    `cmd:"" help:"Set the identity provider for users. Revokes all single sign-on tokens."`
	Show   ssoShowCmd   `cmd:"" help:"Show the identity provider for users."`
	Delete ssoDeleteCmd `cmd:"" help:"Disable single sign-on and revoke its tokens."`
	List   ssoListCmd   `cmd:"" help:"List users and their bound accounts at the identity provider."`
	Unbind ssoUnbindCmd `cmd:"" help:"Unbind a user's account and revoke the tokens issued through it."`
}

type ssoPutCmd struct {
	URL                    string `name:"url" required:"" placeholder:"URL" help:"HTTPS URL of the provider, exactly as it appears in the iss claim."`
	ClientID               string `name:"client-id" required:"" placeholder:"ID" help:"OIDC client ID that you registered for this cluster."`
	ClientSecretFile       string `placeholder:"FILE" help:"File with the client secret, or - for standard input. Omit it for a public client."`
	DeviceCode             bool   `help:"Also allow command-line logins with a device code."`
	DeviceCodeForEngineers bool   `help:"Also allow device codes for SecurityEngineers. An attacker who tricks one into entering a code gains that role."`
	DeviceClientID         string `name:"device-client-id" placeholder:"ID" help:"Allow device codes through this separate client."`
	DeviceClientSecretFile string `placeholder:"FILE" help:"File with that client's secret."`
	CA                     string `name:"ca" type:"path" placeholder:"FILE" help:"CA certificate of the provider's server, in PEM (default: the system's trusted CAs)."`
	AllowLocal             bool   `help:"Allow a provider at a loopback or link-local address."`

	GroupsClaim string   `placeholder:"CLAIM" help:"Claim of the ID token that lists the user's groups, such as groups. Grant access to them as group/NAME."`
	Admit       []string `sep:"none" placeholder:"GROUP" help:"Create a user without roles at the first login of a member of this group, named as in the claim. Can be repeated."`
	Scope       []string `placeholder:"SCOPE" help:"Also request these OAuth scopes, such as groups for Okta."`
}

func (c *ssoPutCmd) Run(s *cli.Session, cl *client.Client) (err error) {
	in := &hizov1.SSOProvider{
		Url: c.URL, ClientId: c.ClientID, AllowLocal: c.AllowLocal, DeviceCode: c.DeviceCode,
		DeviceCodeForEngineers: c.DeviceCodeForEngineers, DeviceClientId: c.DeviceClientID,
		GroupsClaim: c.GroupsClaim, Admit: c.Admit, Scopes: strings.Fields(strings.Join(c.Scope, " ")),
	}
	if c.CA != "" {
		if in.Ca, err = cli.ReadFile(c.CA, maxKeySet); err != nil {
			return fmt.Errorf("CA of the provider: %w", err)
		}
	}
	var clientSecret, deviceSecret []byte
	if c.ClientSecretFile != "" {
		if clientSecret, err = s.ReadSecretFile(c.ClientSecretFile, "client secret"); err != nil {
			return err
		}
	}
	if c.DeviceClientSecretFile != "" {
		if deviceSecret, err = s.ReadSecretFile(c.DeviceClientSecretFile, "device client secret"); err != nil {
			return err
		}
	}
	resp, err := cl.SSO().PutProvider(s.Ctx, &hizov1.PutProviderRequest{
		Provider: in, ClientSecret: string(clientSecret), DeviceClientSecret: string(deviceSecret),
	})
	if resp.GetWarning() != "" {
		s.Note("warning: %s", resp.GetWarning())
	}
	return showProvider(s, resp, err)
}

func showProvider(s *cli.Session, p *hizov1.SSOProvider, err error) error {
	return s.ShowResult(p, err, cli.Table{Rows: [][]string{
		{"url", p.GetUrl()},
		{"client id", p.GetClientId()},
		{"device client id", cmp.Or(p.GetDeviceClientId(), p.GetClientId())},
		{"redirect url", cmp.Or(p.GetRedirectUrl(), "none: the web UI is off")},
		{"device code", cli.YesNo(p.GetDeviceCode())},
		{"also for SecurityEngineers", cli.YesNo(p.GetDeviceCodeForEngineers())},
		{"scopes", strings.Join(append([]string{"openid"}, p.GetScopes()...), " ")},
		{"groups claim", cli.OrDash(p.GetGroupsClaim())},
		{"admitted groups", cli.OrDash(strings.Join(p.GetAdmit(), ", "))},
		{"by", p.GetBy()},
	}})
}

type ssoShowCmd struct{}

func (ssoShowCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.SSO().GetProvider(s.Ctx, &hizov1.GetProviderRequest{})
	return showProvider(s, resp, err)
}

type ssoDeleteCmd struct{}

func (ssoDeleteCmd) Run(s *cli.Session, cl *client.Client) error {
	out, err := cl.SSO().DeleteProvider(s.Ctx, &hizov1.DeleteProviderRequest{})
	if err != nil {
		return err
	}
	return s.ShowNote(out, "single sign-on is off, and its tokens are revoked")
}

type ssoListCmd struct{}

func (ssoListCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.SSO().ListAccounts(s.Ctx, &hizov1.ListAccountsRequest{})
	t := cli.Table{Head: []string{"USER", "ISSUER", "SUBJECT", "BOUND"}}
	for _, a := range l.GetAccounts() {
		t.Add(a.GetUser(), a.GetIssuer(), a.GetSubject(), cli.FormatTime(a.GetCreatedUnix()))
	}
	return s.ShowResult(l, err, t)
}

type ssoUnbindCmd struct {
	User string `arg:"" help:"Name of the user."`
}

func (c *ssoUnbindCmd) Run(s *cli.Session, cl *client.Client) error {
	out, err := cl.SSO().Unbind(s.Ctx, &hizov1.UnbindRequest{User: c.User})
	if err != nil {
		return err
	}
	return s.ShowNote(out, "%s is no longer bound to an account, and the user's single sign-on tokens are revoked",
		c.User)
}
