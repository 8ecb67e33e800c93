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
	Web          string `placeholder:"URL" help:"Address of the web UI, such as https://hizo.example.com. The link begins with it."`
	Account      bool   `help:"The link also binds an account of the identity provider. Anyone who has it can then log in as the user."`
	Replace      bool   `xor:"replace" help:"The new passkey replaces the user's other passkeys."`
	Login        bool   `xor:"login" help:"The link also logs in once. Only on a development cluster."`
	ByKeyHolders bool   `xor:"replace,login" help:"For the only SecurityEngineer: create a link for a passkey and an account, which works once enough key holders have approved it."`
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
