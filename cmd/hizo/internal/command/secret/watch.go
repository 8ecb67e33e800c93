package secret

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

type watchCmd struct {
	Under  cli.VaultPrefix  `arg:"" optional:"" name:"vault[/prefix]" help:"Vault or path prefix to watch. If you omit both this argument and --secret, the secrets of the workload's pipeline are watched."`
	Secret []cli.SecretName `short:"s" placeholder:"VAULT/PATH" help:"Secret to watch. Can be repeated."`
	Cursor string           `type:"path" placeholder:"FILE" help:"Save the position in this file, and resume from it."`
	Limit  int              `short:"n" placeholder:"N" help:"Exit after N changes."`
}

func (c *watchCmd) Run(s *cli.Session, cl *client.Client) error {
	cfg := client.WatchConfig{Pipeline: c.Under.Text == "" && len(c.Secret) == 0}
	for _, secret := range c.Secret {
		cfg.Secrets = append(cfg.Secrets, secret.String())
	}
	if c.Under.Text != "" {
		cfg.Prefixes = []string{c.Under.Text}
	}
	if c.Cursor != "" {
		b, err := os.ReadFile(c.Cursor)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		cfg.Cursor = strings.TrimSpace(string(b))
	}
	cfg.Retry = func(err error) { s.Note("the connection broke and the watch continues at another node: %v", err) }
	out := &cli.Stream{Session: s, Head: []string{"TIME", "CHANGE", "WHAT"}, Format: "%-24s  %-16s  %s"}
	shown := 0
	for change, err := range cl.Watch(s.Ctx, cfg) {
		if s.Ctx.Err() != nil {
			return nil // Ctrl-C is the normal way to stop a watch
		}
		if err != nil {
			return err
		}
		if change.Kind != client.ChangeHeartbeat {
			if err := showChange(out, change); err != nil {
				return err
			}
		}
		// save the watch position only after printing, so that no change is lost in a crash
		if c.Cursor != "" {
			if err := atomicfile.Write(c.Cursor, []byte(change.Cursor+"\n")); err != nil {
				return err
			}
		}
		switch change.Kind {
		case client.ChangeHeartbeat, client.ChangeStart, client.ChangeReset:
			continue
		}
		if shown++; shown == c.Limit {
			return nil
		}
	}
	return nil
}

// changeLine is the JSON and YAML output for one change.
type changeLine struct {
	Kind       string            `json:"kind"`
	Vault      string            `json:"vault,omitempty"`
	Path       string            `json:"path,omitempty"`
	Version    uint32            `json:"version,omitempty"`
	TimeUnixMs int64             `json:"time_unix_ms,omitempty,string"`
	Current    map[string]uint32 `json:"current,omitempty"`
	Cursor     string            `json:"cursor"`
}

func showChange(out *cli.Stream, c client.Change) error {
	line := changeLine{
		Kind: string(c.Kind), Vault: c.Vault, Path: c.Path, Version: c.Version, Current: c.Current, Cursor: c.Cursor,
	}
	if !c.Time.IsZero() {
		line.TimeUnixMs = c.Time.UnixMilli()
	}
	var rows [][]string
	switch c.Kind {
	case client.ChangeStart, client.ChangeReset:
		for _, secret := range slices.Sorted(maps.Keys(c.Current)) {
			rows = append(rows, []string{"now", "current", cli.WithVersion(secret, c.Current[secret])})
		}
		if c.Kind == client.ChangeReset && out.Session.Flags.Format == "table" {
			out.Session.Note(
				"the cluster no longer knows what has changed since the cursor: all current versions follow")
		}
	default:
		rows = [][]string{
			{cli.FormatTimeMilli(line.TimeUnixMs), string(c.Kind), cli.WithVersion(c.Vault+"/"+c.Path, c.Version)},
		}
	}
	return out.Print(func() ([]byte, error) { return cli.MarshalJSON(line) }, rows...)
}
