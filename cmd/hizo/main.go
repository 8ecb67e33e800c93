// Hizo is the client of a Hizo cluster: it manages secrets and identities, runs commands with injected
// secrets, and verifies the audit log.
//
// Each command stands in the file of its name: `hizo secret put` in secret_put.go or secret.go.
//
// It exits with 0; with 1 for a mistake made here, or when no node can be reached; with 2 when the cluster
// refuses; with 3 when it is not known whether a change took effect. `hizo run` exits with its command's code.
package main

import (
	"cmp"
	"context"
	"os"
	"os/signal"
	"reflect"
	"slices"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/cmd/internal/about"
	"github.com/hizo/hizo/cmd/internal/timespan"
)

// cli is the grammar of the command line.
type cli struct {
	Globals `group:"globals"`

	Operator   operatorCmd      `cmd:"" help:"Make and renew the keys and shares with which operators unseal a cluster."`
	Cluster    clusterCmd       `cmd:"" help:"Initialise, unseal and change the cluster."`
	Login      loginCmd         `cmd:"" help:"Log in and keep the token in the token file."`
	Logout     logoutCmd        `cmd:"" help:"Revoke the token and delete the token file."`
	Whoami     whoamiCmd        `cmd:"" name:"whoami" help:"Show which identity you are logged in as."`
	Vault      vaultCmd         `cmd:"" help:"Create and list vaults."`
	Now        nowCmd           `cmd:"" help:"List what waits for a person: failing rotations, nodes to approve, old backups and more."`
	Find       findCmd          `cmd:"" help:"Search the names of secrets, pipelines and identities."`
	Secret     secretCmd        `cmd:"" help:"Store, reveal and manage secrets."`
	User       userCmd          `cmd:"" help:"Manage the identities of people."`
	Passkey    passkeyCmd       `cmd:"" help:"List and revoke the passkeys of the web page, and verify what they signed."`
	Role       roleCmd          `cmd:"" help:"Grant and revoke roles."`
	Workload   workloadCmd      `cmd:"" help:"Manage workloads, the identities of jobs and services."`
	Identity   identityCmd      `cmd:"" help:"Show what a person or workload holds, or stop it in an emergency."`
	Cert       certCmd          `cmd:"" help:"Issue client certificates."`
	Token      tokenCmd         `cmd:"" help:"Renew your login, or revoke the tokens of an identity."`
	IDToken    idTokenCmd       `cmd:"" name:"id-token" help:"Let jobs prove their identity to clouds by signed tokens, without stored keys."`
	SSO        ssoCmd           `cmd:"" name:"sso" help:"Let people log in through your company's identity provider."`
	Issuer     issuerCmd        `cmd:"" help:"Manage the identity providers that the cluster trusts to log in workloads."`
	Binding    bindingCmd       `cmd:"" help:"Say which tokens of an identity provider log in as which workload."`
	Policy     policyCmd        `cmd:"" help:"Manage and explain policies."`
	Lease      leaseCmd         `cmd:"" help:"Manage database users that are created for one run and dropped after it."`
	Upstream   upstreamCmd      `cmd:"" help:"Say to which servers jobs may connect with credentials that they never hold."`
	Pipeline   pipelineCmd      `cmd:"" help:"Manage pipelines: which workloads run them, and which variables a run gets."`
	Seal       sealCmd          `cmd:"" help:"Encrypt a value for one variable of a pipeline, offline."`
	Reseal     resealCmd        `cmd:"" help:"Encrypt the sealed values in files again, to the newest keys of their pipelines."`
	Rotation   rotationCmd      `cmd:"" help:"Rotate secrets together with their servers, on schedule or on demand."`
	Run        runCmd           `cmd:"" help:"Run a command with injected secrets."`
	Agent      agentCmd         `cmd:"" help:"Keep files, a command or a socket supplied with secrets."`
	S3         s3CredentialsCmd `cmd:"" name:"s3-credentials" help:"Give an S3 client its key with an end date, as its credential_process."`
	Slurm      slurmCmd         `cmd:"" help:"Give each job of a Slurm cluster an identity of its own."`
	Watch      watchCmd         `cmd:"" help:"Follow changes of secrets: names and versions, never values."`
	Consumers  consumersCmd     `cmd:"" help:"List which processes use which version of a secret."`
	Backup     backupCmd        `cmd:"" help:"Make, list and verify backups of the cluster."`
	Audit      auditCmd         `cmd:"" help:"Read, export and verify the audit log."`
	Version    versionCmd       `cmd:"" help:"Show the version of this program."`
	Completion completionCmd    `cmd:"" help:"Print a completion script for a shell."`
	Guard      guardCmd         `cmd:"" name:"__guard" hidden:"" help:"Removes files in memory when the program that made them has ended."`
	Man        about.ManCmd     `cmd:"" name:"__man" hidden:"" help:"Prints the man page."`
	Complete   completeCmd      `cmd:"" name:"__complete" hidden:"" help:"Candidates for a completion script."`
}

func main() { os.Exit(run(os.Args[1:])) }

// run parses and runs one command line, and returns the exit code.
func run(args []string) int {
	var c cli
	s := &session{g: &c.Globals, stdin: os.Stdin, stdout: os.Stdout, stderr: os.Stderr}
	switch {
	case len(args) == 0:
		args = []string{"--help"}
	case args[0] == "help":
		args = append(slices.Clone(args[1:]), "--help")
	case args[0] == "--version":
		args = []string{"version"}
	}
	command, err := parse(&c, args)
	if err != nil {
		return s.fail(err)
	}
	// `run` and `agent` pass signals on to their commands.
	s.ctx = context.Background()
	if name := strings.Fields(command.Command())[0]; name != "run" && name != "agent" {
		var stop context.CancelFunc
		s.ctx, stop = signal.NotifyContext(s.ctx, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
		defer stop()
	}
	defer s.close()
	// A command whose Run takes a *client.Client gets one. Without a usable configuration it does not run.
	if err := command.BindToProvider(s.connect); err != nil {
		return s.fail(err)
	}
	if err := command.Run(s); err != nil {
		return s.fail(err)
	}
	return 0
}

// parse parses a command line into c. Building the whole grammar takes longer than most commands do,
// so parse first tries the grammar of the one command that args names.
func parse(c *cli, args []string) (*kong.Context, error) {
	if command := namedCommand(args); command != nil {
		root := &struct {
			Globals `group:"globals"`
		}{}
		if parser, err := newParser(root, command); err == nil {
			if parsed, err := parser.Parse(args); err == nil {
				c.Globals = root.Globals
				return parsed, nil
			}
		}
	}
	parser, err := newParser(c)
	if err != nil {
		return nil, err
	}
	parsed, err := parser.Parse(args)
	if err != nil {
		return nil, usageError(err)
	}
	return parsed, nil
}

// namedCommand returns the grammar of the first argument that is the name of a top-level command. It
// returns nil if there is none, or if the whole grammar is needed: for help, man page and completion.
func namedCommand(args []string) kong.Option {
	if slices.Contains(args, "--help") || slices.Contains(args, "-h") {
		return nil
	}
	for _, arg := range args {
		for field := range reflect.TypeFor[cli]().Fields() {
			if _, ok := field.Tag.Lookup("cmd"); !ok || arg != cmp.Or(field.Tag.Get("name"), strings.ToLower(field.Name)) {
				continue
			}
			if field.Name == "Man" || field.Name == "Complete" {
				return nil
			}
			return kong.DynamicCommand(arg, field.Tag.Get("help"), "", reflect.New(field.Type).Interface())
		}
	}
	return nil
}

func newParser(grammar any, more ...kong.Option) (*kong.Kong, error) {
	parser, err := kong.New(grammar, append(more, kong.Name("hizo"),
		kong.Description("Secrets for machine-learning pipelines, kept by a Hizo cluster."),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, NoExpandSubcommands: true, WrapUpperBound: 100}),
		kong.ExplicitGroups([]kong.Group{{Key: "globals", Title: "Flags of every command:"}}),
		kong.ValueFormatter(func(v *kong.Value) string { return v.Help }), // the help texts name environment variables themselves
		timespan.Flags(),
		kong.Vars{"role": roleHelp},
	)...)
	if err == nil {
		addExamples(parser.Model.Node)
	}
	return parser, err
}
