package identities

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// ShowRemainingGrants lists the things that a disabled user created or changed and that still grant
// access or send data out of the cluster. The list is complete, because a disabled user cannot add
// to it. ShowRemainingGrants does nothing for a workload, which cannot create such grants.
// It reports whether `hizo user disable --revoke` can revoke any of them.
func ShowRemainingGrants(s *cli.Session, cl *client.Client, principal string) (revocable bool, err error) {
	if !strings.HasPrefix(principal, "user/") {
		return false, nil
	}
	l, err := cl.Identities().ListGrants(s.Ctx, &hizov1.ListGrantsRequest{Principal: principal})
	if client.IsReason(err, hizov1.ReasonUnauthenticated) {
		s.Note("your token is revoked: another SecurityEngineer can list the remaining grants with `hizo %s`",
			strings.Replace(principal, "/", " disable ", 1))
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("%s is disabled: list what is left: %w", principal, err)
	}
	if len(l.GetGrants()) > 0 {
		ShowGrants(s, l.GetGrants())
		s.Note("%s created or changed these, and they still work: review each with its command", principal)
	}
	return slices.ContainsFunc(l.GetGrants(), (*hizov1.Grant).GetRevocable), nil
}

// ShowGrants prints a table of grants to standard error.
func ShowGrants(s *cli.Session, grants []*hizov1.Grant) {
	t := cli.Table{Head: []string{"NAME", "ALLOWS", "LAST USED", "EXPIRES", "COMMAND"}}
	for _, g := range grants {
		t.Add(ShortGrant(g), g.GetAllows(), cli.FormatTime(g.GetUsedUnix()), cli.FormatTime(g.GetExpiresUnix()),
			strings.Replace(g.GetCommand(), g.GetName(), ShortGrant(g), 1))
	}
	var list strings.Builder
	t.Write(&list)
	fmt.Fprint(s.Stderr, list.String())
}

// ShortGrant returns a grant's name for display. If the name contains a credential's hash, the hash
// is shortened.
func ShortGrant(g *hizov1.Grant) string {
	const digits = 12
	kind, hash, _ := strings.Cut(g.GetName(), "/")
	switch kind {
	case "secret-id", "certificate", "join-token":
		return kind + "/" + hash[:min(digits, len(hash))]
	}
	return g.GetName()
}
