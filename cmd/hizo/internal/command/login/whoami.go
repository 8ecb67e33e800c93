package login

import (
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/identities"
)

// WhoamiCmd is `hizo whoami`.
type WhoamiCmd struct{}

func (WhoamiCmd) Run(s *cli.Session, cl *client.Client) error {
	me, err := cl.Auth().WhoAmI(s.Ctx, &hizov1.WhoAmIRequest{})
	t := cli.Table{Rows: [][]string{
		{"principal", me.GetPrincipal()},
		{"roles", identities.FormatRoles(me.GetRoles(), me.GetVaultRoles())},
		{"login method", me.GetMethod()},
		{"until", cli.FormatTime(me.GetExpiresUnix())},
		{"renewable until", cli.FormatTime(me.GetMaxExpiresUnix())},
		{"cluster", me.GetClusterId()},
	}}
	if groups := me.GetGroups(); len(groups) > 0 {
		t.Add("groups", strings.Join(groups, ", "))
	}
	if me.GetBinding() != "" {
		t.Add("issuer", me.GetIssuer())
		t.Add("binding", me.GetBinding())
	}
	for _, claim := range slices.Sorted(maps.Keys(me.GetClaims())) {
		t.Add("claim "+claim, me.GetClaims()[claim])
	}
	return s.ShowResult(me, err, t)
}
