package secret

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type consumersCmd struct {
	Under cli.VaultPrefix `arg:"" optional:"" name:"vault[/path]" help:"Secret whose consumers to list (default: all secrets). Add a trailing slash to include all secrets below a path."`
	Old   bool            `help:"Show only consumers that still use an older version. A rotation waits for them."`
}

func (c *consumersCmd) Run(s *cli.Session, cl *client.Client) error {
	path, found := c.Under.Prefix, &hizov1.ListConsumersResponse{}
	if err := eachVault(s, cl, c.Under.Vault, func(vault string) error {
		request := &hizov1.ListConsumersRequest{
			Vault: vault, Path: path, Prefix: path == "" || strings.HasSuffix(path, "/"),
		}
		for {
			page, err := cl.Watches().ListConsumers(s.Ctx, request)
			for _, k := range page.GetConsumers() {
				if !c.Old || consumerState(k) == "old" {
					found.Consumers = append(found.Consumers, k)
				}
			}
			if request.After = page.GetNext(); request.After == "" {
				return err
			}
		}
	}); err != nil {
		return err
	}
	t := cli.Table{Head: []string{"SECRET", "VERSION", "CURRENT", "STATE", "PRINCIPAL", "CONSUMER", "SINCE", "SEEN"}}
	if slices.ContainsFunc(found.GetConsumers(), func(k *hizov1.ListConsumersResponse_Consumer) bool {
		return k.GetNote() != ""
	}) {
		t.Head = append(t.Head, "HELD BY")
	}
	for _, k := range found.GetConsumers() {
		row := []string{k.GetVault() + "/" + k.GetPath(), cli.FormatVersion(k.GetVersion()), fmt.Sprint(k.GetCurrent()),
			consumerState(k), k.GetPrincipal(), k.GetId(),
			cli.FormatTime(k.GetSinceUnixMs() / 1000), cli.FormatTime(k.GetSeenUnixMs() / 1000), k.GetNote()}
		t.Add(row[:len(t.Head)]...)
	}
	return s.Show(found, t)
}

// consumerState returns the state of a consumer (a process that has registered its use of a
// secret). The state "old" means that the consumer still uses an earlier version. A rotation waits
// only for consumers in that state.
func consumerState(k *hizov1.ListConsumersResponse_Consumer) string {
	switch {
	case k.GetStale():
		return "stale"
	case k.GetVersion() == 0:
		return "waiting"
	case k.GetVersion() < k.GetCurrent():
		return "old"
	}
	return "current"
}
