package auth

import (
	"cmp"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type ssoCmd struct {
	Put    ssoPutCmd    `cmd:"" help:"Set the identity provider for people. All logins by single sign-on end."`
	Show   ssoShowCmd   `cmd:"" help:"Show the identity provider for people."`
	Delete ssoDeleteCmd `cmd:"" help:"Switch single sign-on off and end its logins."`
	List   ssoListCmd   `cmd:"" help:"List which user is bound to which account at the provider."`
	Unbind ssoUnbindCmd `cmd:"" help:"Take a user's account away and end the logins made with it."`
}

type ssoPutCmd struct {
	URL                    string `name:"url" required:"" placeholder:"URL" help:"The provider's issuer, exactly as its tokens name it: https://…"`
	ClientID               string `name:"client-id" required:"" placeholder:"ID" help:"The client that you registered for this cluster."`
	ClientSecretFile       string `placeholder:"FILE" help:"File with the client's secret, or - for standard input (default: a client without a secret)."`
	DeviceCode             bool   `help:"Also let people log in on the command line, by a device code."`
	DeviceCodeForEngineers bool   `help:"The same, and for SecurityEngineers too. Whoever talks one of them into entering a code gets that role."`
	CA                     string `name:"ca" type:"path" placeholder:"FILE" help:"The CA of the provider's server in PEM (default: the system's)."`
	AllowLocal             bool   `help:"Allow a provider at a loopback or link-local address."`
}

func (c *ssoPutCmd) Run(s *cli.Session, cl *client.Client) (err error) {
	in := &hizov1.SSOProvider{Url: c.URL, ClientId: c.ClientID, AllowLocal: c.AllowLocal, DeviceCode: c.DeviceCode, DeviceCodeForEngineers: c.DeviceCodeForEngineers}
	if c.CA != "" {
		if in.Ca, err = cli.ReadFile(c.CA, maxKeySet); err != nil {
			return fmt.Errorf("CA of the provider: %w", err)
		}
	}
	var clientSecret []byte
	if c.ClientSecretFile != "" {
		if clientSecret, err = s.ReadSecretFile(c.ClientSecretFile, "client secret"); err != nil {
			return err
		}
	}
	resp, err := cl.SSO().PutProvider(s.Ctx, &hizov1.PutProviderRequest{Provider: in, ClientSecret: string(clientSecret)})
	return showProvider(s, resp, err)
}

func showProvider(s *cli.Session, p *hizov1.SSOProvider, err error) error {
	return s.ShowResult(p, err, cli.Table{Rows: [][]string{
		{"url", p.GetUrl()},
		{"client id", p.GetClientId()},
		{"redirect url", cmp.Or(p.GetRedirectUrl(), "none: the web page is off")},
		{"device code", cli.YesNo(p.GetDeviceCode())},
		{"also for SecurityEngineers", cli.YesNo(p.GetDeviceCodeForEngineers())},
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
	return s.ShowNote(out, "single sign-on is off, and its logins have ended")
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
	return s.ShowNote(out, "%s is bound to no account any more, and the logins by single sign-on have ended", c.User)
}
