// Command hizod is the server of a Hizo cluster. `hizod server` runs one node. `hizod dev` runs a whole cluster on this
// machine for trying things out.
//
// Each command stands in the file of its name. wire.go decides which implementations a node uses.
package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/cmd/internal/about"
	"github.com/hizo/hizo/cmd/internal/timespan"
)

type cli struct {
	Server     serverCmd        `cmd:"" help:"Run one node."`
	Dev        devCmd           `cmd:"" help:"Run a whole cluster on this machine, for trying things out."`
	Check      checkCmd         `cmd:"" help:"Check a configuration file without starting anything."`
	Health     healthCmd        `cmd:"" help:"Check whether the node is alive, or with --ready whether it can serve clients. Exit code 1: no."`
	Softhsm    softhsmCmd       `cmd:"" help:"Make a SoftHSM2 token, which stands in for a hardware security module, unless it exists."`
	TPM        tpmCmd           `cmd:"" name:"tpm" help:"Prepare this machine's TPM 2.0 for a node."`
	Restore    restoreCmd       `cmd:"" help:"Restore a cluster from a backup. It starts with this node alone, which must not be running."`
	Recover    recoverCmd       `cmd:"" help:"Continue with the remaining nodes after a majority was lost for good. Without --confirm, it changes nothing."`
	Identity   identityCmd      `cmd:"" help:"Print the fingerprint of this node's identity key, for \"hizo cluster join-token\". Makes the key if there is none."`
	WebRequest webRequestCmd    `cmd:"" help:"Print the certificate request for the web page of this node. Makes the key if there is none."`
	Pgbouncer  pgbouncerCmd     `cmd:"" help:"Run beside a PgBouncer, and update its auth_file when a rotation changes a password."`
	Man        about.ManCmd     `cmd:"" name:"__man" hidden:"" help:"Prints the man page."`
	Version    kong.VersionFlag `help:"Print the version and exit."`
}

func main() {
	parser, err := kong.New(&cli{},
		kong.Name("hizod"),
		timespan.Flags(),
		kong.Description("A node of Hizo, a replicated secrets cluster."),
		kong.Vars{"version": about.Build()},
	)
	if err != nil {
		fatal(err)
	}
	args := os.Args[1:]
	if len(args) == 0 {
		args = []string{"--help"}
	}
	ctx, err := parser.Parse(args)
	if err != nil {
		fatal(usageError(err))
	}
	if err := ctx.Run(); err != nil {
		fatal(err)
	}
}

// usageError adds the command that shows help. It drops the exit code that the parser attached.
func usageError(err error) error {
	path := "hizod"
	if p, ok := errors.AsType[*kong.ParseError](err); ok && p.Context != nil && p.Context.Selected() != nil {
		path = p.Context.Selected().FullPath()
	}
	return fmt.Errorf("%v: see `%s --help`", err, path)
}

// fatal prints an error and exits with the error's exit code, or with 1 if it has none.
func fatal(err error) {
	code := 1
	var coded interface{ ExitCode() int }
	if errors.As(err, &coded) {
		code = coded.ExitCode()
	}
	if text := err.Error(); text != "" {
		fmt.Fprintln(os.Stderr, "hizod:", text)
	}
	os.Exit(code)
}
