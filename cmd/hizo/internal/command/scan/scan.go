// Package scan implements `hizo scan`, which finds stored values in files and in git.
package scan

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/launch"
	"github.com/hizo/hizo/cmd/hizo/internal/leaks"
)

// Cmd is `hizo scan`.
type Cmd struct {
	Paths    []string          `arg:"" optional:"" name:"path" help:"Files and directories, or - for standard input (default: the working directory). With --staged or --history, the repository."`
	Pipeline *cli.PipelineName `xor:"values" placeholder:"VAULT/NAME" help:"Search for the values of this pipeline, which you must be allowed to run (default: the project's, or that of the enclosing run)."`
	Vault    *cli.VaultPrefix  `xor:"values" placeholder:"VAULT[/PREFIX]" help:"Search for all versions of the secrets in this vault, including deleted ones. Needs the SecurityEngineer role, and is audited as a reveal of each version."`
	Staged   bool              `xor:"git" help:"Search the files that are staged for the next git commit."`
	History  bool              `xor:"git" help:"Search all commits of the git repository."`
	SARIF    string            `name:"sarif" placeholder:"FILE" help:"Also write the report to this file as SARIF. With -, print SARIF instead of the table."`
}

// Run runs the command. It checks its arguments first, so that a mistake reveals nothing.
func (c *Cmd) Run(s *cli.Session) error {
	search, err := c.inputs(s.Ctx)
	if err != nil {
		return err
	}
	ignore, err := leaks.ReadIgnore()
	if err != nil {
		return err
	}
	launch.HardenProcess()
	var known leaks.Known
	if c.Vault != nil {
		err = addVault(s, &known, *c.Vault)
	} else {
		err = c.addPipeline(s, &known)
	}
	if err != nil {
		return err
	}
	x := leaks.NewSearch(s, &known, ignore)
	search(x)
	report, err := x.Finish()
	if err != nil {
		return err
	}
	if report.Values == 0 {
		report.Complete = false
		report.Incomplete = append(report.Incomplete,
			leaks.Gap{Place: leaks.Place{Path: "values"}, Reason: "there are none to search for"})
	}
	if s.Client != nil {
		report.Advise(rotationLookup(s))
	}
	if err := c.show(s, report); err != nil {
		return err
	}
	return &cli.ExitError{Code: report.ExitCode()}
}

// inputs returns the function that searches what the arguments name.
func (c *Cmd) inputs(ctx context.Context) (func(*leaks.Search), error) {
	if len(c.Paths) == 0 {
		c.Paths = []string{"."}
	}
	for i, path := range c.Paths {
		// The error does not quote the path, which may be a pasted value.
		if _, err := os.Lstat(path); path != "-" && errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("path %d does not exist: to look up a text, pass - and send the text to standard input", i+1)
		}
	}
	if !c.Staged && !c.History {
		return func(x *leaks.Search) { x.Paths(c.Paths) }, nil
	}
	if len(c.Paths) > 1 {
		return nil, errors.New("--staged and --history search one repository: name only its directory")
	}
	repo, err := leaks.OpenRepository(ctx, c.Paths[0])
	if c.Staged {
		return func(x *leaks.Search) { x.Staged(repo) }, err
	}
	return func(x *leaks.Search) { x.History(repo) }, err
}

func (c *Cmd) show(s *cli.Session, report *leaks.Report) (err error) {
	if c.SARIF != "-" && (s.Flags.Format != "table" || len(report.Findings) > 0) {
		err = s.ShowValue(report, report.Table())
	}
	if s.Flags.Format == "table" {
		report.Summarize(s.Note)
	}
	if err != nil || c.SARIF == "" {
		return err
	}
	sarif, err := report.SARIF()
	if err != nil {
		return err
	}
	if c.SARIF == "-" {
		_, err = s.Stdout.Write(sarif)
		return err
	}
	err = cli.WriteOver(c.SARIF, sarif, 0o644)
	if e, ok := errors.AsType[*os.LinkError](err); ok {
		err = &fs.PathError{Err: e.Err}
	}
	if e, ok := errors.AsType[*fs.PathError](err); ok { // the path may contain a value
		return fmt.Errorf("write the --sarif file: %w", e.Err)
	}
	return err
}
