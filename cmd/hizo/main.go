// Hizo is the client of a Hizo cluster: it manages secrets and identities, runs commands with
// injected secrets, and verifies the audit log.
//
// Each command group has a package in internal/command: `hizo secret put` is in secret/put.go.
//
// The exit code is 0 on success, 1 for a local error or an unreachable cluster, 2 if the cluster
// denies or rejects the request, and 3 if it is unknown whether a change took effect. `hizo scan`
// exits with 4 for findings and 5 if it is incomplete. `hizo config plan` exits with 6 if there
// are changes. `hizo run` exits with its command's code.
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

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/command/agent"
	"github.com/hizo/hizo/cmd/hizo/internal/command/audit"
	"github.com/hizo/hizo/cmd/hizo/internal/command/auth"
	"github.com/hizo/hizo/cmd/hizo/internal/command/backup"
	"github.com/hizo/hizo/cmd/hizo/internal/command/cluster"
	"github.com/hizo/hizo/cmd/hizo/internal/command/config"
	contextcmd "github.com/hizo/hizo/cmd/hizo/internal/command/context"
	"github.com/hizo/hizo/cmd/hizo/internal/command/gateway"
	"github.com/hizo/hizo/cmd/hizo/internal/command/integration"
	"github.com/hizo/hizo/cmd/hizo/internal/command/lease"
	"github.com/hizo/hizo/cmd/hizo/internal/command/login"
	"github.com/hizo/hizo/cmd/hizo/internal/command/operator"
	"github.com/hizo/hizo/cmd/hizo/internal/command/pipeline"
	"github.com/hizo/hizo/cmd/hizo/internal/command/policy"
	"github.com/hizo/hizo/cmd/hizo/internal/command/role"
	"github.com/hizo/hizo/cmd/hizo/internal/command/rotation"
	"github.com/hizo/hizo/cmd/hizo/internal/command/run"
	"github.com/hizo/hizo/cmd/hizo/internal/command/scan"
	"github.com/hizo/hizo/cmd/hizo/internal/command/search"
	"github.com/hizo/hizo/cmd/hizo/internal/command/secret"
	"github.com/hizo/hizo/cmd/hizo/internal/command/status"
	"github.com/hizo/hizo/cmd/hizo/internal/command/upstream"
	"github.com/hizo/hizo/cmd/hizo/internal/command/user"
	"github.com/hizo/hizo/cmd/hizo/internal/command/vault"
	"github.com/hizo/hizo/cmd/hizo/internal/command/version"
	"github.com/hizo/hizo/cmd/hizo/internal/command/workload"
	"github.com/hizo/hizo/cmd/internal/about"
	"github.com/hizo/hizo/cmd/internal/daemon"
	"github.com/hizo/hizo/cmd/internal/timespan"
)

// grammar declares the command line.
type grammar struct {
	cli.Globals `group:"globals"`

	Run      run.Cmd         `cmd:"" group:"everyday" help:"Run a command with injected secrets."`
	Secret   secret.Cmd      `cmd:"" group:"everyday" help:"Store, reveal and manage secrets."`
	Pipeline pipeline.Cmd    `cmd:"" group:"everyday" help:"Manage pipelines and their variables."`
	Status   status.Cmd      `cmd:"" group:"everyday" help:"Show what needs attention, such as failing rotations."`
	Search   search.Cmd      `cmd:"" group:"everyday" help:"Search secrets, pipelines and identities by name."`
	Scan     scan.Cmd        `cmd:"" group:"everyday" help:"Find stored secrets in files and git history."`
	Login    login.Cmd       `cmd:"" group:"everyday" help:"Log in, and save the cluster and the token."`
	Logout   login.LogoutCmd `cmd:"" group:"everyday" help:"Revoke the token and delete the token file."`
	Context  contextcmd.Cmd  `cmd:"" group:"everyday" help:"Manage saved clusters and the project file."`
	Whoami   login.WhoamiCmd `cmd:"" group:"everyday" help:"Show which identity you are logged in as."`

	Completion completionCmd `cmd:"" group:"everyday" help:"Print a shell completion script."`
	Version    version.Cmd   `cmd:"" group:"everyday" help:"Show the version of this program."`

	Rotation    rotation.Cmd    `cmd:"" group:"credentials" help:"Rotate secrets on a schedule or on demand."`
	Lease       lease.Cmd       `cmd:"" group:"credentials" help:"Manage dynamic credentials, which last for one run."`
	Upstream    upstream.Cmd    `cmd:"" group:"credentials" help:"Manage the servers behind the credential proxy."`
	Agent       agent.Cmd       `cmd:"" group:"credentials" help:"Deliver secrets to files, a command or a socket."`
	Gateway     gateway.Cmd     `cmd:"" group:"credentials" help:"Let Vault clients log in as workloads and read secrets."`
	Integration integration.Cmd `cmd:"" group:"credentials" help:"Integrate with S3 clients, Slurm and Kubernetes."`

	Vault    vault.Cmd    `cmd:"" group:"access" help:"Create vaults, delegate them to teams, and share secrets."`
	User     user.Cmd     `cmd:"" group:"access" help:"Manage users and their passkeys."`
	Role     role.Cmd     `cmd:"" group:"access" help:"Grant and revoke roles."`
	Workload workload.Cmd `cmd:"" group:"access" help:"Manage workloads, the identities of jobs and services."`
	Policy   policy.Cmd   `cmd:"" group:"access" help:"Manage and explain access policies."`
	Auth     auth.Cmd     `cmd:"" group:"access" help:"Manage SSO, workload identity, certificates and tokens."`
	Config   config.Cmd   `cmd:"" group:"access" help:"Keep access, pipelines and rotations in files."`

	Cluster  cluster.Cmd  `cmd:"" group:"operations" help:"Initialize, unseal and manage the cluster."`
	Operator operator.Cmd `cmd:"" group:"operations" help:"Manage the keys and shares that unseal the cluster."`
	Backup   backup.Cmd   `cmd:"" group:"operations" help:"Create, list and verify backups."`
	Audit    audit.Cmd    `cmd:"" group:"operations" help:"Search, export and verify the audit log."`

	Guard    run.GuardCmd  `cmd:"" name:"__guard" hidden:"" help:"Remove a run's files in memory after the run has exited."`
	Socket   run.SocketCmd `cmd:"" name:"__socket" hidden:"" help:"Serve the socket of a run."`
	Man      about.ManCmd  `cmd:"" name:"__man" hidden:"" help:"Print the man page."`
	Complete completeCmd   `cmd:"" name:"__complete" hidden:"" help:"Candidates for a completion script."`
}

func main() { os.Exit(execute(os.Args[1:])) }

// execute parses and runs one command line, and returns the exit code.
func execute(args []string) int {
	var c grammar
	s := &cli.Session{Args: args, Flags: &c.Globals, Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}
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
		return s.Fail(err)
	}
	if c.JSON {
		c.Format = "json"
	}
	// Cancel the context on a signal. `hizo run` and `hizo agent` are exceptions, because they
	// forward signals to their child process. These two commands are also long-running, so their
	// writes to standard error must not block.
	s.Ctx = context.Background()
	if name := strings.Fields(command.Command())[0]; name != "run" && name != "agent" {
		var stop context.CancelFunc
		s.Ctx, stop = signal.NotifyContext(s.Ctx, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
		defer stop()
	} else {
		daemon.CaptureOutput()
		s.Queue = daemon.Log
		defer s.Flush()
	}
	defer s.Close()
	// Provide a *client.Client to each command whose Run method takes one. If the client cannot be
	// created, the command fails before it runs.
	if err := command.BindToProvider(s.Connect); err != nil {
		return s.Fail(err)
	}
	if err := command.Run(s); err != nil {
		return s.Fail(err)
	}
	return 0
}

// parse parses a command line into c. Building the whole grammar takes longer than running most
// commands, so parse first tries a reduced grammar that contains only the requested command.
func parse(c *grammar, args []string) (*kong.Context, error) {
	if command := namedCommand(args); command != nil {
		root := &struct {
			cli.Globals `group:"globals"`
		}{}
		if parser, err := newParser(root, command...); err == nil {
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
		return nil, cli.UsageError(suggestCommand(err))
	}
	return parsed, nil
}

// namedCommand returns parser options that define only the first top-level command named in args,
// and only its first named subcommand. It returns nil if args name no command. It also returns nil
// for help, the man page and shell completion, which need all commands.
func namedCommand(args []string) []kong.Option {
	if i := slices.Index(args, "--"); i >= 0 {
		args = args[:i] // the rest belongs to the job, as in `hizo run -- psql -h HOST`
	}
	asksForHelp := func(arg string) bool { return strings.HasPrefix(arg, "--help") || strings.HasPrefix(arg, "-h") }
	if slices.ContainsFunc(args, asksForHelp) {
		return nil
	}
	i, field := firstCommand(reflect.TypeFor[grammar](), args)
	if i < 0 || field.Name == "Man" || field.Name == "Complete" {
		return nil
	}
	options := []kong.Option{
		kong.DynamicCommand(args[i], field.Tag.Get("help"), "", reflect.New(field.Type).Interface()),
	}
	if j, named := firstCommand(field.Type, args[i+1:]); j >= 0 {
		var others []string
		for sub := range field.Type.Fields() {
			if _, ok := sub.Tag.Lookup("cmd"); ok && sub.Name != named.Name {
				others = append(others, sub.Name)
			}
		}
		options = append(options, kong.IgnoreFields("^"+field.Type.Name()+`\.(`+strings.Join(others, "|")+")$"))
	}
	return options
}

// firstCommand returns the index of the first argument that names a command of the struct type
// parent, and the command's field. The index is -1 if there is none.
func firstCommand(parent reflect.Type, args []string) (int, reflect.StructField) {
	for i, arg := range args {
		for field := range parent.Fields() {
			if _, ok := field.Tag.Lookup("cmd"); ok && arg == cmp.Or(field.Tag.Get("name"), strings.ToLower(field.Name)) {
				return i, field
			}
		}
	}
	return -1, reflect.StructField{}
}

func newParser(grammar any, more ...kong.Option) (*kong.Kong, error) {
	parser, err := kong.New(grammar, append(more, kong.Name("hizo"),
		kong.Description("Hizo is a secrets manager for machine-learning pipelines."),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, NoExpandSubcommands: true, WrapUpperBound: 100}),
		kong.ExplicitGroups(groups),
		kong.Help(printHelp),
		kong.ValueFormatter(func(v *kong.Value) string { return v.Help }), // keep kong from appending environment variables, which the help texts already name
		timespan.Flags(),
		kong.Vars{"role": role.Help},
		kong.PostBuild(ignoreEmptyVariables),
	)...)
	if err == nil {
		addExamples(parser.Model.Node)
	}
	return parser, err
}

// ignoreEmptyVariables makes an empty environment variable count as unset, as it does for the Python
// package. Kong would turn an empty path into the working directory.
func ignoreEmptyVariables(k *kong.Kong) error {
	return kong.Visit(k.Model, func(node kong.Visitable, next kong.Next) error {
		if v, ok := node.(*kong.Value); ok {
			v.Tag.Envs = slices.DeleteFunc(slices.Clone(v.Tag.Envs), func(envTag string) bool {
				return os.Getenv(envTag) == ""
			})
		}
		return next(nil)
	})
}
