// Package search implements `hizo search`, which finds objects by name.
package search

import (
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo search`.
type Cmd struct {
	Word []string `arg:"" optional:"" help:"Words to find in names. Case and order are ignored."`
	Kind string   `placeholder:"KIND" help:"Filter by kind: identity, pipeline, policy or secret."`
}

func (c *Cmd) Run(s *cli.Session, cl *client.Client) error {
	req, all := &hizov1.FindRequest{Text: strings.Join(c.Word, " "), Kind: c.Kind}, &hizov1.FindResponse{}
	for more := true; more; more = req.After != "" {
		page, err := cl.Overview().Find(s.Ctx, req)
		if err != nil {
			return err
		}
		all.Items, all.ClosedVaults, req.After = append(all.Items,
			page.GetItems()...), page.GetClosedVaults(), page.GetNext()
	}
	if len(all.ClosedVaults) > 0 {
		s.Note("Not searched, because a policy forbids you to list them: %s.", strings.Join(all.ClosedVaults, ", "))
	}
	if len(all.Items) == 0 {
		return s.ShowNote(all, "No visible object matches.")
	}
	t := cli.Table{Head: []string{"KIND", "NAME"}}
	for _, item := range all.Items {
		t.Add(item.GetKind(), item.GetName())
	}
	return s.Show(all, t)
}
