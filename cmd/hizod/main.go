// Command hizod is the server of a Hizo cluster. `hizod server` runs one node. `hizod dev` runs a
// whole cluster on this machine for trying things out.
//
// Each command is in the file named after it, except for dev, which is in internal/dev. wire.go
// selects the implementations that a node uses, and internal/config reads the configuration file.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"unicode"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/cmd/hizod/internal/dev"
	"github.com/hizo/hizo/cmd/internal/about"
	"github.com/hizo/hizo/cmd/internal/daemon"
	"github.com/hizo/hizo/cmd/internal/timespan"
)

type cli struct {
	Server serverCmd `cmd:"" group:"run" help:"Run one node."`
	Dev    dev.Cmd   `cmd:"" group:"run" help:"Run a development cluster on this machine."`
	Check  checkCmd  `cmd:"" group:"run" help:"Validate a configuration, the files that it names and its KMS peer keys without starting the node."`
	Health healthCmd `cmd:"" group:"run" help:"Check whether the node is alive. Use --ready to check whether it can serve clients. Exits with 1 on failure."`

	Restore restoreCmd `cmd:"" group:"recovery" help:"Restore a backup as a single-node cluster. Stop this node first."`
	Recover recoverCmd `cmd:"" group:"recovery" help:"Continue with the remaining nodes after quorum is permanently lost. Without --confirm, it changes nothing."`

	Identity   identityCmd   `cmd:"" group:"setup" help:"Print the fingerprint of this node's identity key, for \"hizo cluster join-token\". Generates the key if there is none."`
	TPM        tpmCmd        `cmd:"" group:"setup" name:"tpm" help:"Prepare this machine's TPM 2.0 for a node."`
	Softhsm    softhsmCmd    `cmd:"" group:"setup" help:"Create a SoftHSM2 token, which emulates an HSM, unless it exists."`
	WebRequest webRequestCmd `cmd:"" group:"setup" help:"Print the certificate signing request for this node's web UI. Generates the key if there is none."`
	Pgbouncer  pgbouncerCmd  `cmd:"" group:"setup" help:"Run next to PgBouncer, and update its auth_file when a rotation changes a password."`

	Man     about.ManCmd `cmd:"" name:"__man" hidden:"" help:"Print the man page."`
	JSON    bool         `name:"json" help:"Print the result as JSON. Commands that keep running log as JSON."`
	Version versionFlag  `help:"Print the version and exit."`
}

func main() {
	var flags cli
	parser, err := kong.New(&flags,
		kong.Name("hizod"),
		timespan.Flags(),
		kong.Groups{"run": "Run:", "recovery": "Disaster recovery:", "setup": "Setup:"},
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}),
		kong.Description("The server of Hizo, a replicated secrets manager."),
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
	if ctx.Command() != "dev" { // its keys are in files anyway, and --exec would inherit the limit
		if err := hardenProcess(); err != nil {
			fatal(err)
		}
	}
	flags.Dev.JSON = flags.JSON
	defer daemon.Log.Flush()
	if err := ctx.Run(output{stdout: os.Stdout, json: flags.JSON}); err != nil {
		fatal(err)
	}
}

// recoveryContext returns the context for a command that rewrites a data directory. SIGINT or
// SIGTERM cancels the context. A lost terminal (SIGHUP) or a closed output pipe does not stop the
// command.
func recoveryContext() (context.Context, context.CancelFunc) {
	daemon.CaptureOutput()
	daemon.HandleSignals(func() {})
	return signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
}

// usageError extends a command-line error with a hint that names the relevant help command. The
// returned error does not carry the exit code that the parser attached to err.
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
		// An error can quote an unverified file, such as a backup, so keep it from controlling the terminal.
		fmt.Fprintln(daemon.Log, "hizod:", strings.Map(func(r rune) rune {
			if r != '\n' && r != '\t' && unicode.IsControl(r) {
				return unicode.ReplacementChar
			}
			return r
		}, text))
	}
	exit(code)
}

// exit waits briefly for queued log lines to be written, and then ends the process.
func exit(code int) {
	daemon.Log.Flush()
	os.Exit(code)
}
