package main

import (
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type findCmd struct {
	Word []string `arg:"" optional:"" help:"Parts of the name, in any case and order."`
	Kind string   `placeholder:"KIND" help:"Only names of this kind: identity, pipeline or secret."`
}

func (c *findCmd) Run(s *session, cl *client.Client) error {
	req, all := &hizov1.FindRequest{Text: strings.Join(c.Word, " "), Kind: c.Kind}, &hizov1.FindResponse{}
	for more := true; more; more = req.After != "" {
		page, err := cl.Overview().Find(s.ctx, req)
		if err != nil {
			return err
		}
		all.Items, all.ClosedVaults, req.After = append(all.Items, page.GetItems()...), page.GetClosedVaults(), page.GetNext()
	}
	if len(all.ClosedVaults) > 0 {
		s.note("Not searched, because a policy forbids you to list them: %s.", strings.Join(all.ClosedVaults, ", "))
	}
	if len(all.Items) == 0 {
		return s.showNote(all, "Nothing that you may see is called so.")
	}
	t := table{head: []string{"KIND", "NAME"}}
	for _, item := range all.Items {
		t.add(item.GetKind(), item.GetName())
	}
	return s.show(all, t)
}
