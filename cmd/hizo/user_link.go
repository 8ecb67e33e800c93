package main

import (
	"encoding/hex"
	"strings"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type userLinkCmd struct {
	Name        string `arg:"" help:"Name of the user."`
	Web         string `placeholder:"URL" help:"Address of the web page, such as https://hizo.example.com. The link begins with it."`
	Account     bool   `help:"The link also binds an account of the identity provider. Whoever has it can then log in as the user."`
	Replace     bool   `xor:"replace" help:"The new passkey ends the user's other ones."`
	Login       bool   `xor:"login" help:"The link also logs in once. Only on a development cluster."`
	ByOperators bool   `xor:"replace,login" help:"For the only SecurityEngineer: make a link for a passkey and an account, which works once enough operators have approved it."`
}

// linkTo puts the code behind #, which browsers send to no server.
func linkTo(web, code string) string { return strings.TrimRight(web, "/") + "/link#" + code }

// Run makes the code on this machine. The cluster gets only its hash.
func (c *userLinkCmd) Run(s *session, cl *client.Client) error {
	code := auth.NewToken(auth.LinkCode)
	hash := code.Hash()
	out := struct {
		Link    string `json:"link"`
		Code    string `json:"code"`
		ID      string `json:"id"`
		Expires int64  `json:"expires_unix,string,omitempty"`
	}{Link: linkTo(c.Web, code.Reveal()), Code: code.Reveal(), ID: hex.EncodeToString(hash[:])}
	t := pair("link", out.Link)
	if c.ByOperators {
		t.add("id", out.ID)
		s.note("tell the operators the id, and nobody the link. Each operator runs: hizo operator approve-access --link-for %s %s", c.Name, out.ID)
	} else {
		link, err := cl.Passkeys().CreateLink(s.ctx, &hizov1.CreateLinkRequest{
			User: c.Name, CodeHash: hash[:], Passkey: true, Account: c.Account, Replace: c.Replace, Login: c.Login,
		})
		if err != nil {
			return err
		}
		out.Expires = link.GetExpiresUnix()
		t.add("works until", clock(out.Expires))
	}
	if c.Web == "" && s.g.Format == "table" {
		s.note("put the address of the web page in front of the link, and give it to %s only", c.Name)
	}
	return s.showValue(out, t)
}
