package user

import (
	"encoding/hex"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type linkCmd struct {
	Name         string `arg:"" help:"Name of the user."`
	Web          string `placeholder:"URL" help:"Base URL of the web UI, such as https://hizo.example.com."`
	Account      bool   `help:"Let the link also bind an SSO account. Anyone with the link can then log in as the user."`
	Replace      bool   `xor:"replace" help:"Replace the user's existing passkeys with the new one."`
	Login        bool   `xor:"login" help:"Let the link also log the user in once. Requires a development cluster."`
	ByKeyHolders bool   `xor:"replace,login" help:"Create a link that adds a passkey and an SSO account after enough key holders approve it. Use this if you are the only SecurityEngineer."`
}

// Run generates the code of a one-time link locally. The cluster receives only the code's hash.
func (c *linkCmd) Run(s *cli.Session, cl *client.Client) error {
	code := auth.NewToken(auth.LinkCode)
	hash := code.Hash()
	out := struct {
		Link    string `json:"link"`
		Code    string `json:"code"`
		ID      string `json:"id"`
		Expires int64  `json:"expires_unix,string,omitempty"`
	}{Link: cli.LinkURL(c.Web, code.Reveal()), Code: code.Reveal(), ID: hex.EncodeToString(hash[:])}
	t := cli.Pair("link", out.Link)
	if c.ByKeyHolders {
		t.Add("id", out.ID)
		s.Note("give the key holders the id, and keep the link secret. Each key holder runs: hizo operator approve-access --link-for %s %s", c.Name, out.ID)
	} else {
		link, err := cl.Passkeys().CreateLink(s.Ctx, &hizov1.CreateLinkRequest{
			User: c.Name, CodeHash: hash[:], Passkey: true, Account: c.Account, Replace: c.Replace, Login: c.Login,
		})
		if err != nil {
			return err
		}
		out.Expires = link.GetExpiresUnix()
		t.Add("works until", cli.FormatTime(out.Expires))
	}
	if c.Web == "" && s.Flags.Format == "table" {
		s.Note("prefix the link with the address of the web UI, and give it to %s only", c.Name)
	}
	return s.ShowValue(out, t)
}
