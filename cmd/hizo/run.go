package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/ramdir"
	"github.com/hizo/hizo/cmd/hizo/internal/supervise"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Exit codes of shells for a command that can't be started.
const (
	exitNotExecutable = 126
	exitNotFound      = 127
)

type runCmd struct {
	Env        []string     `short:"e" sep:"none" placeholder:"NAME=hizo://VAULT/PATH#FIELD" help:"Set a variable to a field of a secret. Also takes a lease (hizo-lease://VAULT/ROLE#username), an upstream (hizo-connect://VAULT/NAME), a sealed value (hizo:v1:…), or a text with references in braces."`
	EnvFile    []string     `type:"path" sep:"none" placeholder:"FILE" help:"Set the variables in a file, whose references and sealed values are replaced by their values. A later file wins over an earlier one, --env wins over files, and all of them win over the pipeline's variables."`
	Pipeline   pipelineFlag `xor:"pipeline" placeholder:"VAULT/NAME" help:"Set all variables of this pipeline. A person needs \"hizo pipeline allow\" for it. A workload may leave out the name, and gets its pipeline by default if there is no --env, --env-file, --secret-file or --secret-fd."`
	NoPipeline bool         `xor:"pipeline" help:"Set no variables of the workload's pipeline."`
	SecretFile []string     `sep:"none" placeholder:"NAME=hizo://VAULT/PATH#FIELD" help:"Write a value into a file in memory (tmpfs), and its path into the variable. The file is removed when the command ends. On macOS and Windows it is on the disk."`
	SecretFD   []string     `name:"secret-fd" sep:"none" placeholder:"NAME=hizo://VAULT/PATH#FIELD" help:"Pass a value as an open file without a name, and its path (/proc/self/fd/N) in the variable."`
	IDToken    []string     `name:"id-token" sep:"none" placeholder:"[NAME=]AUDIENCE" help:"Keep a fresh ID token of the pipeline in a file in memory, and its path in the variable (default: HIZO_ID_TOKEN_FILE)."`
	SecretDir  string       `type:"path" placeholder:"DIR" help:"Directory in memory (tmpfs) for --secret-file (default: XDG_RUNTIME_DIR, /run/user/UID or /dev/shm)."`
	SecretMode string       `default:"0400" placeholder:"MODE" help:"File mode for --secret-file and --secret-fd."`

	Pristine      bool `help:"Pass no variables of this environment to the command, only those set here."`
	AllowReserved bool `help:"Allow setting PATH, HOME, LD_*, LC_* and other variables that decide what runs."`
	Mask          bool `help:"Replace the values in the command's output by ****. The command then runs as a child process."`

	Hold       bool          `help:"Stay as the parent of the command, and as a consumer of its values until it ends. A rotation with --wait-for-consumers keeps them valid that long, up to its deadline."`
	Watch      bool          `help:"Follow changes of the values while the command runs. Files are updated, and a rotation waits until this command uses the new version."`
	OnChange   string        `default:"none" placeholder:"none|restart|signal:NAME|exec:COMMAND" help:"With --watch: what to do after a value has changed."`
	Splay      time.Duration `default:"10s" help:"With --watch: wait a random time up to this before acting, so that not all jobs act at once."`
	StopSignal string        `default:"TERM" placeholder:"NAME" help:"With --on-change restart: signal that asks the command to end."`
	KillAfter  time.Duration `default:"30s" help:"With --on-change restart: kill the command if it has not ended after this time. With exec: the same for the reload command."`

	brokerFlags
	jobLogin
	Execution string `placeholder:"TEXT" help:"Name of this run in the audit log (default: the command's name)."`

	Command []string `arg:"" passthrough:"partial" name:"command" help:"The command and its arguments, after --."`
}

// Run checks everything that can be checked on this machine before it uses a one-time credential or starts anything.
func (c *runCmd) Run(s *session) error {
	argv := c.Command
	if len(argv) > 0 && argv[0] == "--" {
		argv = argv[1:]
	}
	if len(argv) == 0 {
		return errors.New("there is no command to run: hizo run --env NAME=hizo://VAULT/PATH#FIELD -- COMMAND")
	}
	s.pipeline = c.Pipeline.name
	job, err := c.job(argv)
	if err != nil {
		return err
	}
	reaction, stop, err := c.reaction()
	if err != nil {
		return err
	}
	if job.path, err = exec.LookPath(argv[0]); err != nil {
		return s.cannotStart(argv[0], err)
	}
	if err := c.fitSystem(s, job); err != nil {
		return err
	}
	harden()
	exposed := c.exposure(s, os.Geteuid())
	if c.Untrusted && exposed != nil {
		return fmt.Errorf("--untrusted: %w: use `hizo agent` under a user of its own, or log in from a pipe as a user without privileges", exposed)
	}
	c.refuseCopies = c.Untrusted
	s.sweep(c.SecretDir)
	source, err := c.source(s, job.wants)
	if err != nil {
		return err
	}
	var status child.Status
	defer func() { status.Raise() }() // after the consumer has left
	defer s.closeSource(source)
	b, closeBroker := c.broker(s, source.Client(), job.wants.Execution, c.SecretDir, s.note)
	defer closeBroker()
	source.Broker = b.Resolve
	set, err := source.Fetch(s.ctx)
	if err == nil {
		err = c.checkSpelling(job, set.Values)
	}
	if err != nil {
		return err
	}
	job.warnOfReferences(set, s.note)
	if b.Active() && exposed != nil {
		s.note("hizo: this guards against accidents, not against hostile code (see --untrusted): %v", exposed)
	}
	if !c.Mask && !job.wants.Consumer && !job.hasFiles() && !source.Leased() {
		cmd, err := job.Command(set)
		if err != nil {
			return err
		}
		set.Wipe()
		s.close()
		return s.cannotStart(argv[0], cmd.Replace())
	}
	status, err = c.supervise(s, job, source, set, supervise.Config{OnChange: reaction, Stop: stop})
	if err != nil {
		return s.cannotStart(argv[0], err)
	}
	return &exitError{status.ExitCode()}
}

// supervise runs the command as a child process: its output is masked, its files are removed, or its values held or followed.
func (c *runCmd) supervise(s *session, job *runJob, source *values.Cluster, set *values.Set, cfg supervise.Config) (child.Status, error) {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	if job.hasFiles() {
		dir, err := ramdir.New(c.SecretDir)
		if err != nil {
			return child.Status{}, err
		}
		defer func() {
			if err := dir.Close(); err != nil {
				s.note("hizo: the files with secrets could not be removed: %v", err)
			}
		}()
		job.dir = dir
		stop, err := job.keepIDTokens(s, dir)
		defer stop()
		if err != nil {
			return child.Status{}, err
		}
	}
	if c.Mask {
		job.masks = &maskings{note: s.note}
	}
	cfg.Job, cfg.First, cfg.Note, cfg.Output = job, set, s.note, s.stderr
	cfg.Splay, cfg.Grace = c.Splay, c.KillAfter
	if len(job.idTokens) > 0 || !job.wants.Empty() && (job.wants.Consumer || source.Leased()) {
		<-c.keep(ctx, s, s.note)
	}
	if job.wants.Consumer {
		// Register as a consumer before the command gets the values, so that a rotation waits for it from the start.
		var err error
		if cfg.First, err = source.Hold(ctx, set); err != nil {
			return child.Status{}, err
		}
		cfg.InUse = values.NewAcknowledger(ctx, source, cfg.First.Versions(), s.note).Uses
	}
	if c.Watch {
		cfg.News = values.Follow(ctx, source, false, s.note)
	}
	cfg.Keeper = child.NewKeeper(child.Streams{In: s.stdin, Out: s.stdout, Err: s.stderr})
	cfg.Keeper.PassIgnored = c.Hold || cfg.OnChange.Kind == supervise.Keep // other reactions may need these signals
	defer cfg.Keeper.Close()
	return supervise.Run(ctx, cfg)
}

// reaction reads the flags of --watch.
func (c *runCmd) reaction() (supervise.Reaction, syscall.Signal, error) {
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

// job reads the flags that name the command's values.
func (c *runCmd) job(argv []string) (*runJob, error) {
	mode, err := strconv.ParseUint(c.SecretMode, 8, 32)
	if err != nil || mode&^0o777 != 0 || mode&0o400 == 0 {
		return nil, fmt.Errorf("--secret-mode %s is no file mode that its owner can read: use one such as 0400", c.SecretMode)
	}
	vars, err := c.variables(os.Environ())
	if err != nil {
		return nil, err
	}
	job := &runJob{argv: argv, vars: vars, pristine: c.Pristine, inherited: c.inherited(), mode: os.FileMode(mode)}
	if job.idTokens, err = c.idTokenFiles(vars); err != nil {
		return nil, err
	}
	job.wants.Consumer = c.Hold || c.Watch
	job.wants.Execution = c.Execution
	if job.wants.Execution == "" {
		job.wants.Execution = filepath.Base(argv[0]) // without its arguments, which may be secrets
	}
	for _, v := range vars {
		if v.want != nil {
			job.wants.Wants = append(job.wants.Wants, *v.want)
		}
	}
	job.wants.Pipeline = len(c.Env)+len(c.EnvFile)+len(c.SecretFile)+len(c.SecretFD) == 0
	if c.Pipeline.given || c.NoPipeline {
		job.wants.Pipeline = c.Pipeline.given
	}
	return job, nil
}

// source returns where the values come from. It logs in only if there are any.
func (c *runCmd) source(s *session, wants values.Job) (*values.Cluster, error) {
	if wants.Empty() && len(c.IDToken) == 0 {
		return values.NewCluster(wants, nil, s.note), nil
	}
	cl, err := c.connect(s)
	if err != nil {
		return nil, err
	}
	return values.NewCluster(wants, cl, s.note), nil
}

// closeTimeout bounds how long the end of a run waits for the cluster.
const closeTimeout = 10 * time.Second

// closeSource gives leases back and tells the cluster that this consumer has ended.
func (s *session) closeSource(source *values.Cluster) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.ctx), closeTimeout)
	defer cancel()
	if err := source.Close(ctx); err != nil {
		s.note("hizo: the cluster did not hear that this run has ended (%v): its leases end when they expire", err)
	}
}

// cannotStart reports a command that the system did not start, with the exit code that shells use. It returns any other
// error as it is.
func (s *session) cannotStart(command string, err error) error {
	if e, ok := errors.AsType[*exec.Error](err); ok {
		err = e.Err
	} else if e, ok := errors.AsType[*child.StartError](err); ok {
		err = e.Err
	} else {
		return err
	}
	if e, ok := errors.AsType[syscall.Errno](err); ok {
		err = e
	}
	check := "check the command"
	if advice := startAdvice(command, err); advice != "" {
		check = advice
	} else if strings.Contains(command, " ") {
		check += ": its arguments are separate words, not in the same quotes"
	}
	s.note("hizo: cannot run %q: %v: %s", command, err, check)
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return &exitError{exitNotFound}
	}
	return &exitError{exitNotExecutable}
}
