// Package run implements `hizo run`, which runs a command with injected secrets.
package run

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/joblogin"
	"github.com/hizo/hizo/cmd/hizo/internal/launch"
	"github.com/hizo/hizo/cmd/hizo/internal/leaks"
	"github.com/hizo/hizo/cmd/hizo/internal/ramdir"
	"github.com/hizo/hizo/cmd/hizo/internal/runsocket"
	"github.com/hizo/hizo/cmd/hizo/internal/supervise"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/cmd/internal/daemon"
)

// Cmd is `hizo run`.
type Cmd struct {
	Env           []string     `group:"variables" short:"e" sep:"none" placeholder:"NAME=hizo://VAULT/PATH#FIELD" help:"Set a variable to a field of a secret. Also accepts a lease (hizo-lease://VAULT/ROLE#username), an upstream (hizo-connect://VAULT/NAME), an encrypted variable (hizo:v1:…), or a template with references in braces."`
	EnvFile       []string     `group:"variables" type:"path" sep:"none" placeholder:"FILE" help:"Set the variables in this .env file, resolving references and encrypted variables. Files override the pipeline, later files override earlier ones, and --env overrides all files."`
	Pipeline      pipelineFlag `group:"variables" placeholder:"VAULT/NAME" help:"Set all variables of this pipeline. Users need permission from \"hizo pipeline allow\". Workloads can omit the name. They get their pipeline by default unless you pass --env, --env-file, --secret-file or --secret-fd."`
	NoPipeline    bool         `group:"variables" help:"Do not set the pipeline's variables. References still use its grants."`
	Pristine      bool         `group:"variables" help:"Do not pass the current environment to the command."`
	AllowReserved bool         `group:"variables" help:"Allow setting PATH, HOME, LD_*, LC_* and other variables that control which code runs."`

	SecretFile []string `group:"files" sep:"none" placeholder:"NAME=hizo://VAULT/PATH#FIELD" help:"Write a value to an in-memory file (tmpfs) and set the variable to its path. The file is removed when the command exits. On macOS and Windows, the file is on disk."`
	SecretFD   []string `group:"files" name:"secret-fd" sep:"none" placeholder:"NAME=hizo://VAULT/PATH#FIELD" help:"Pass a value as an unnamed open file and set the variable to its path (/proc/PID/fd/N). Subprocesses can open the path until the command's main process exits."`
	IDToken    []string `group:"files" name:"id-token" sep:"none" placeholder:"[NAME=]AUDIENCE" help:"Keep a valid ID token for the pipeline in an in-memory file. The variable NAME holds its path (default: HIZO_ID_TOKEN_FILE)."`
	SecretDir  string   `group:"files" type:"path" placeholder:"DIR" help:"Directory in memory (tmpfs) for --secret-file (default: XDG_RUNTIME_DIR, /run/user/UID or /dev/shm)."`
	SecretMode string   `group:"files" default:"0400" placeholder:"MODE" help:"File mode for --secret-file and --secret-fd."`

	Template       []string `group:"files" sep:"none" placeholder:"[NAME=]PATH" help:"Resolve the references and encrypted variables in a configuration file or directory, into a copy in memory. Arguments that name PATH get the copy's path, and so does the variable NAME (default: HIZO_TEMPLATE)."`
	TemplateFormat string   `group:"files" placeholder:"FORMAT" help:"Format of the templates: yaml, omegaconf, json, toml, ini or ini-raw (default: detected from the file names)."`

	Mask      bool     `group:"process" help:"Replace the values in the command's output with ****. The command then runs as a child process."`
	Scan      []string `group:"process" sep:"none" placeholder:"DIR" help:"After the command exits, search this directory or file for the run's values, as \"hizo scan\" does. A finding or an incomplete scan fails the run."`
	NoSocket  bool     `group:"process" help:"Do not serve values to hizo.get and nested runs."`
	Execution string   `group:"process" placeholder:"TEXT" help:"Name of this run in the audit log (default: the command's name)."`

	Hold       bool          `group:"rotation" help:"Run the command as a child process and register as a consumer until it exits. A rotation with --wait-for-consumers keeps the values valid until then, or until its deadline."`
	Watch      bool          `group:"rotation" help:"Watch the values for changes while the command runs. Files are updated, and a rotation waits until this command uses the new version."`
	OnChange   string        `group:"rotation" default:"none" placeholder:"none|restart|signal:NAME|exec:COMMAND" help:"Action to take when a value changes. Requires --watch."`
	Splay      time.Duration `group:"rotation" default:"10s" help:"Maximum random delay before reacting to a change, so that jobs do not all react at once. Applies only with --watch."`
	StopSignal string        `group:"rotation" default:"TERM" placeholder:"NAME" help:"Signal that stops the command when --on-change is restart."`
	KillAfter  time.Duration `group:"rotation" default:"30s" help:"Time to wait before killing the command during a restart. Also limits the reload command when --on-change is exec."`

	launch.BrokerFlags `group:"proxy"`
	joblogin.Job       `group:"login"`

	Command []string `arg:"" passthrough:"partial" name:"command" help:"The command and its arguments, after --."`
}

// Run runs the command. It completes all local validation first, so that a usage error does not
// waste a one-time credential.
func (c *Cmd) Run(s *cli.Session) (err error) {
	argv := c.Command
	if len(argv) > 0 && argv[0] == "--" {
		argv = argv[1:]
	}
	if len(argv) == 0 {
		return errors.New("no command to run: hizo run --env NAME=hizo://VAULT/PATH#FIELD -- COMMAND")
	}
	if err := c.selectPipeline(s); err != nil {
		return err
	}
	job, err := c.newJob(argv)
	if err != nil {
		return err
	}
	job.files.note = s.Note
	job.tracker = c.newTracker(s)
	var ignore leaks.Ignore
	if slices.Contains(c.Scan, "-") {
		return errors.New("--scan takes a file or a directory: to keep values out of the command's output, use --mask")
	} else if len(c.Scan) > 0 { // read the file before the command can change it
		if ignore, err = leaks.ReadIgnore(); err != nil {
			return err
		}
	}
	reaction, stop, err := c.parseReaction()
	if err != nil {
		return err
	}
	if job.path, err = exec.LookPath(argv[0]); err != nil {
		return launch.CannotStart(s, argv[0], err)
	}
	if err := c.adaptToOS(s, job); err != nil {
		return err
	}
	launch.HardenProcess()
	child.ReserveDescriptors()
	exposed := c.CheckExposure(s, os.Geteuid())
	if c.Untrusted && exposed != nil {
		return fmt.Errorf("--untrusted: %w: use `hizo agent` under a user of its own, or log in from a pipe as a user without privileges", exposed)
	}
	c.RejectCopies, c.EnvFileText = c.Untrusted, strings.Join(job.files.texts, "\n")
	launch.SweepFiles(s, c.SecretDir)
	source, err := c.newSource(s, job.wants)
	if err != nil {
		return err
	}
	var status child.Status
	exited := false
	// Defer status.Raise first, so that it runs after all other cleanup. It may terminate this
	// process with the signal that killed the child.
	defer func() {
		s.Flush()
		status.Raise()
	}()
	// Scan after the leases are revoked, because a scan can take long.
	defer func() {
		if exit, ok := errors.AsType[*cli.ExitError](err); ok && exited && len(c.Scan) > 0 {
			err = c.scanOutputs(s, job, source.Client(), ignore, exit.Code)
		}
	}()
	defer launch.CloseSource(s, source)
	b, closeBroker := c.NewBroker(s, source.Client(), job.wants.Execution, c.SecretDir, s.Note)
	defer closeBroker()
	source.Broker, b.Getenv = b.Resolve, job.getenv
	socket := c.openSocket(s, job, source)
	defer socket.close()
	set, err := source.Fetch(s.Ctx)
	if err = job.templates.explain(err); err == nil {
		err = c.checkWindowsNames(job, set.Values)
	}
	if err != nil {
		return err
	}
	job.warnOfReferences(set, s.Note)
	job.files.warn(s.Note)
	values.WarnOfProxies(job.getenv, set, s.Note)
	if b.Active() && exposed != nil {
		s.Note("hizo: this guards against accidents, not against hostile code (see --untrusted): %v", exposed)
	}
	servesAsInit := os.Getpid() == 1 && socket.socket != nil // see runsocket.Socket.StartHelper
	if !job.losesValuesOnExit() && !job.wants.Consumer && !source.Leased() && !servesAsInit {
		socket.handOver()
		cmd, err := job.Command(set)
		if err != nil {
			return err
		}
		set.Wipe()
		s.Close()
		s.Flush()
		return launch.CannotStart(s, argv[0], cmd.Replace())
	}
	socket.serve()
	status, err = c.supervise(s, job, source, set, supervise.Config{OnChange: reaction, Stop: stop})
	if err != nil {
		return launch.CannotStart(s, argv[0], err)
	}
	if job.losesValuesOnExit() || source.Leased() {
		warnOfLeftovers(s.Note)
	}
	exited = true
	return &cli.ExitError{Code: status.ExitCode()}
}

// supervise runs the command as a child process instead of replacing this process. A parent process
// is needed to mask the output, to remove the secret files, and to support --hold and --watch.
func (c *Cmd) supervise(
	s *cli.Session, job *runJob, source *values.Cluster, set *values.Set, cfg supervise.Config,
) (child.Status, error) {
	ctx, cancel := context.WithCancel(s.Ctx)
	defer cancel()
	if job.hasFiles() {
		dir, err := ramdir.New(c.SecretDir)
		if err != nil {
			return child.Status{}, err
		}
		defer func() {
			if err := dir.Close(); err != nil {
				s.Note("hizo: the files with secrets could not be removed: %v", err)
			}
		}()
		job.dir = dir
		if err := job.placeTemplates(s.Note); err != nil {
			return child.Status{}, err
		}
		defer job.templates.warnOfWrites(dir, s.Note)
		stop, err := job.keepIDTokens(s, dir)
		defer stop()
		if err != nil {
			return child.Status{}, err
		}
	}
	cfg.Job, cfg.First, cfg.Note = job, set, s.Note
	if cfg.OnChange.Kind == supervise.Exec {
		cfg.Output = daemon.CommandOutput()
	}
	cfg.Splay, cfg.Grace = c.Splay, c.KillAfter
	if len(job.idTokens) > 0 || !job.wants.Empty() && (job.wants.Consumer || source.Leased()) {
		<-c.KeepAlive(ctx, s, s.Note)
	}
	if job.wants.Consumer {
		// Report the secret versions as in use before the command receives them, so that a rotation
		// knows that this command depends on them.
		var err error
		if cfg.First, err = source.Hold(ctx, set); err != nil {
			return child.Status{}, err
		}
		cfg.InUse = values.NewAcknowledger(ctx, source, cfg.First.Versions(), s.Note).Uses
	}
	if c.Watch {
		cfg.Updates = values.Follow(ctx, source, false, s.Note)
	}
	cfg.Supervisor = child.NewSupervisor(child.Streams{In: s.Stdin, Out: s.Stdout, Err: s.Stderr})
	defer cfg.Supervisor.Close()
	return supervise.Run(ctx, cfg)
}

// parseReaction parses the flags that configure how --watch reacts to a change.
func (c *Cmd) parseReaction() (supervise.Reaction, syscall.Signal, error) {
	reaction, err := supervise.ParseReaction(c.OnChange)
	if err != nil {
		return reaction, 0, fmt.Errorf("--on-change: %w", err)
	}
	if reaction.Kind != supervise.Keep && !c.Watch {
		return reaction, 0, errors.New("--on-change needs --watch, which notices changes")
	}
	stop, err := supervise.ParseSignal(c.StopSignal)
	if err != nil {
		return reaction, 0, fmt.Errorf("--stop-signal: %w", err)
	}
	return reaction, stop, nil
}

// newJob builds the job from the flags.
func (c *Cmd) newJob(argv []string) (*runJob, error) {
	mode, err := strconv.ParseUint(c.SecretMode, 8, 32)
	if err != nil || mode&^0o777 != 0 || mode&0o400 == 0 {
		return nil, fmt.Errorf("--secret-mode %s is not a file mode that its owner can read: use one such as 0400",
			c.SecretMode)
	}
	job := &runJob{argv: argv, pristine: c.Pristine, inherited: c.InheritedEnv(), mode: os.FileMode(mode)}
	if err := job.files.read(c.EnvFile); err != nil {
		return nil, err
	}
	if !c.Pristine {
		job.files.inherited = values.Expandable(job.inherited, c.GitLab) // even with --keep-identity
	}
	vars, err := c.variables(os.Environ(), &job.files)
	if err != nil {
		return nil, err
	}
	job.vars = vars
	if job.idTokens, err = c.idTokenFiles(vars); err != nil {
		return nil, err
	}
	job.wants.Consumer = c.Hold || c.Watch
	job.wants.Execution = c.Execution
	if job.wants.Execution == "" {
		// The audit log gets only the program's name, because the arguments may contain secrets.
		job.wants.Execution = filepath.Base(argv[0])
	}
	for _, v := range vars {
		if v.want != nil {
			job.wants.Wants = append(job.wants.Wants, *v.want)
		}
	}
	job.wants.Pipeline = len(c.Env)+len(c.EnvFile)+len(c.SecretFile)+len(c.SecretFD) == 0
	if c.Pipeline.given || c.NoPipeline {
		job.wants.Pipeline = !c.NoPipeline
	}
	return job, c.addTemplates(job)
}

// newSource returns the source of the job's values. It logs in only if the job needs values from
// the cluster.
func (c *Cmd) newSource(s *cli.Session, wants values.Job) (*values.Cluster, error) {
	if wants.Empty() && len(c.IDToken) == 0 {
		if c.Untrusted && c.hasLogin(s) { // the credential would stay in its pipe
			return nil, errors.New("--untrusted: this run needs no value, so the job could read its unused login: " +
				"pass --pipeline, or leave the login out")
		}
		if c.usesSocket() { // the command keeps the socket of an enclosing run
			if err := runsocket.CheckCluster(s, loginAgain); err != nil {
				return nil, err
			}
		}
		return values.NewCluster(wants, nil, s.Note), nil
	}
	if source, err := c.nested(s, wants); source != nil || err != nil {
		return source, err
	}
	c.Shares = c.usesSocket()
	return c.NewSource(s, wants, len(c.IDToken) > 0)
}
