// Package config implements `hizo config`, which keeps a cluster's settings in files.
package config

import (
	"fmt"
	"io"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/settings"
)

// Cmd is `hizo config`.
type Cmd struct {
	Export exportCmd `cmd:"" help:"Print the settings of a vault or of the cluster as YAML, without any value."`
	Check  checkCmd  `cmd:"" help:"Validate configuration files, without a cluster."`
	Plan   planCmd   `cmd:"" help:"Show who would gain access, and what would change. Exits with 6 if there are changes."`
	Apply  applyCmd  `cmd:"" help:"Show the plan, ask for confirmation, and make the changes."`
	Schema schemaCmd `cmd:"" help:"Print the JSON Schema of configuration files, for editors."`
}

type exportCmd struct {
	Vault string `arg:"" optional:"" help:"Export only this vault, without issuers and policies."`
}

func (c *exportCmd) Run(s *cli.Session, cl *client.Client) error {
	config, err := settings.Export(s.Ctx, cl, c.Vault)
	if err != nil {
		return err
	}
	text, err := config.YAML()
	if err != nil {
		return err
	}
	if s.Flags.Format != "json" {
		_, err = s.Stdout.Write(text)
		return err
	}
	var value any
	if err := yaml.Unmarshal(text, &value); err != nil {
		return err
	}
	return s.ShowValue(value, cli.Table{})
}

type schemaCmd struct{}

func (schemaCmd) Run(s *cli.Session) error {
	compact, err := cli.MarshalJSON(settings.Schema())
	if err != nil {
		return err
	}
	return s.ShowJSON(compact)
}

// fileArgs are the arguments that name the files.
type fileArgs struct {
	Path    string   `arg:"" help:"A YAML file, or a folder of them."`
	Overlay []string `sep:"none" placeholder:"PATH" help:"A file or folder whose keys override those of the first, such as the settings of one environment. Can be repeated."`
}

func (a *fileArgs) load() (*settings.Files, error) {
	return settings.Load(append([]string{a.Path}, a.Overlay...)...)
}

type checkCmd struct{ fileArgs }

func (c *checkCmd) Run(s *cli.Session) error {
	files, err := c.load()
	if err != nil {
		return err
	}
	if err := files.CheckReferences(); err != nil {
		return err
	}
	return s.ShowValue(map[string]any{"objects": files.Len(), "hash": files.Hash},
		cli.Table{Rows: [][]string{{"valid objects", fmt.Sprint(files.Len())}, {"hash", files.Hash}}})
}

// planArgs are the arguments that plan and apply share.
type planArgs struct {
	fileArgs
	Prune bool `help:"Delete the objects that the files lack, and disable such workloads. Vaults and secrets are never deleted."`
}

func (a *planArgs) plan(s *cli.Session) (*settings.Plan, error) {
	files, err := a.load()
	if err != nil {
		return nil, err
	}
	if err := files.Err(); err != nil {
		return nil, err
	}
	cl, err := s.Connect()
	if err != nil {
		return nil, err
	}
	return settings.NewPlan(s.Ctx, cl, files, a.Prune)
}

type planCmd struct {
	planArgs
	Markdown bool `help:"Print Markdown, for a comment on a pull request."`
}

func (c *planCmd) Run(s *cli.Session) error {
	plan, err := c.plan(s)
	if err != nil {
		return err
	}
	if err := show(s, plan, c.Markdown); err != nil || len(plan.Changes) == 0 {
		return err
	}
	return &cli.ExitError{Code: cli.ExitDrift}
}

type applyCmd struct {
	planArgs
	Yes bool `help:"Skip the confirmation prompt."`
}

func (c *applyCmd) Run(s *cli.Session) error {
	plan, err := c.plan(s)
	if err != nil {
		return err
	}
	if err := show(s, plan, false); err != nil || len(plan.Changes) == 0 {
		return err
	}
	question := "Apply these changes?"
	if len(plan.Missing) > 0 {
		question = "Create the new vaults, and nothing else?"
	}
	if err := s.Confirm(question, c.Yes || len(plan.Steps) == 0); err != nil {
		return err
	}
	done := 0
	err = plan.Apply(s.Ctx, func(step settings.Step) {
		done++
		s.Note("done: %s", step.Text)
	})
	if err != nil && done > 0 {
		s.Note("the files are partly applied: fix the following error, then run the command again to finish")
	}
	return err
}

// show prints a plan. All text that comes from files or from the cluster is escaped for terminals, and in
// Markdown it is inside code blocks, where it cannot hide or imitate other parts of the plan.
func show(s *cli.Session, p *settings.Plan, markdown bool) error {
	if !markdown && s.Flags.Format != "table" {
		return s.ShowValue(p, cli.Table{})
	}
	var b strings.Builder
	style := cli.StyleOf(s.Stdout)
	section := func(title, mark string, lines []string) {
		var body strings.Builder
		for _, line := range lines {
			if line = mark + display.Printable(line); !markdown {
				line = style.Diff(line)
			}
			body.WriteString(line + "\n")
		}
		switch {
		case len(lines) == 0:
		case markdown: // each line starts with a mark, so none can close the block
			fmt.Fprintf(&b, "### %s\n\n```diff\n%s```\n\n", title, &body)
		default:
			fmt.Fprintf(&b, "%s\n%s\n", style.Bold(title+":"), &body)
		}
	}
	var diff []string
	count := map[string]int{}
	for _, c := range p.Changes {
		count[c.Action]++
		diff = append(diff, map[string]string{"create": "+ ", "update": "~ ", "delete": "- "}[c.Action]+c.Kind+" "+c.Name)
		for _, line := range c.Diff {
			diff = append(diff, line[:2]+"    "+line[2:])
		}
	}
	if len(p.Changes) > 0 && len(p.Access)+len(p.Destinations)+len(p.Incomplete) == 0 {
		b.WriteString("No new access.\n\n")
	}
	section("New access", "+ ", p.Access)
	section("New destinations of credentials", "+ ", p.Destinations)
	section("The list of new access may be incomplete", "! ", p.Incomplete)
	section("Changes", "", diff)
	section("Missing in the cluster", "! ", p.Missing)
	section("Not in the files, and kept without --prune", "* ", p.Unlisted)
	section("Notes", "* ", p.Notes)
	if len(p.Changes) == 0 {
		b.WriteString("No changes.\n")
	} else {
		fmt.Fprintf(&b, "%d to create, %d to update, %d to delete.\nFiles: %s\nCluster: %s\n",
			count["create"], count["update"], count["delete"], p.Hash, display.Printable(p.Cluster))
	}
	_, err := io.WriteString(s.Stdout, b.String())
	return err
}
