package agent

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/supervise"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/cmd/internal/daemon"
)

// usedValues returns the values that are passed to the command.
func (c *CommandConfig) usedValues(set *values.Set) *values.Set {
	return set.Only(func(variable string) bool {
		// Skip values that were fetched only for a file template. Their names are secret
		// references, not valid variable names.
		_, err := name.Variable(variable)
		return err == nil && (len(c.Variables) == 0 || selects(c.Variables, variable))
	})
}

// job implements supervise.Job for the agent's command.
type job struct {
	path  string
	argv  []string
	needs []string

	environ   []string // base environment, without the secret values
	listeners []string // addresses of the agent's listeners
}

// Update implements supervise.Job. It is a no-op, because the agent writes the files itself.
func (j *job) Update(*values.Set) error { return nil }

// Check implements supervise.Job.
func (j *job) Check(set *values.Set) error {
	_, err := j.Command(set)
	return err
}

// Live implements supervise.Job. It returns false, because the command gets its values in
// environment variables, which cannot change while it runs.
func (j *job) Live(string) bool { return false }

// Command implements supervise.Job.
func (j *job) Command(set *values.Set) (child.Command, error) {
	cmd := child.Command{Path: j.path, Argv: j.argv, Env: values.Unset(j.environ, set.Has)}
	for _, variable := range j.needs {
		if !set.Has(variable) && variable != everyVariable {
			return cmd, fmt.Errorf("no value for %s", variable)
		}
	}
	for _, v := range set.Values {
		entry, err := values.Entry(v.Name, v.Bytes.Reveal(), "write it into a file instead")
		if err != nil {
			return cmd, err
		}
		cmd.Env = append(cmd.Env, entry)
	}
	cmd.Env = values.BypassProxy(cmd.Env, set, j.listeners...)
	return cmd, nil
}

// listeners returns the listen settings of the credential proxy, the Vault API and the AWS API.
func (c *Config) listeners() (all []string) {
	for _, l := range c.Connect {
		all = append(all, l.Listen)
	}
	return append(all, cmp.Or(c.VaultAPI, &VaultConfig{}).Listen, cmp.Or(c.AWS, &AWSConfig{}).Listen)
}

// commandMustWait reports whether a variable or a file is missing for the command's first start.
func (a *Agent) commandMustWait(set *values.Set) bool {
	return a.cfg.Command != nil && (len(a.cfg.Command.usedValues(set).Unavailable) > 0 ||
		slices.ContainsFunc(a.files, func(f *file) bool { return f.failure != nil }))
}

// startCommand starts the command, and returns a channel for its outcome. It returns nil if there
// is no command.
func (a *Agent) startCommand(ctx context.Context, set *values.Set) chan result {
	if a.cfg.Command == nil {
		return nil
	}
	a.updates = make(chan *values.Set, 1)
	// Pass the initial values through a channel, like the later ones. A variable that the goroutine
	// captured would keep them in memory.
	first, ended := make(chan *values.Set, 1), make(chan result, 1)
	first <- a.cfg.Command.usedValues(set)
	a.recordUse("command", a.cfg.Command.usedValues(set).Versions())
	go func() { ended <- a.runCommand(ctx, <-first) }()
	return ended
}

// result is the outcome of the command.
type result struct {
	code int
	err  error
}

// runCommand runs the configured command until it exits.
func (a *Agent) runCommand(ctx context.Context, first *values.Set) result {
	cfg := a.cfg.Command
	path, err := exec.LookPath(cfg.Argv[0])
	if err != nil {
		return result{err: err}
	}
	warn := func(format string, args ...any) {
		a.log.Warn(strings.TrimPrefix(fmt.Sprintf(format, args...), "warning: "))
	}
	values.WarnOfReferences(cfg.Argv, a.environ, first, "list it below variables", warn)
	values.WarnOfProxies(os.Getenv, first, warn, a.cfg.listeners()...)
	supervisor := child.NewSupervisor(child.Streams{In: os.Stdin, Out: os.Stdout, Err: os.Stderr})
	defer supervisor.Close()
	for _, f := range a.cfg.Files { // a file's reload may signal the command
		if r := f.Reload; r != nil && r.PIDFile != "" {
			supervisor.Sends = append(supervisor.Sends, r.signal)
		} else if r != nil {
			supervisor.Sends = append(supervisor.Sends, syscall.SIGHUP, syscall.SIGINT)
		}
	}
	status, err := supervise.Run(ctx, supervise.Config{
		Job:        &job{path: path, argv: cfg.Argv, needs: cfg.Variables, environ: a.environ, listeners: a.cfg.listeners()},
		Supervisor: supervisor, First: first, Updates: a.updates,
		InUse:    func(versions map[string]uint32) { values.Replace(a.used, versions) },
		OnChange: cfg.reaction, Splay: cfg.Splay.or(10 * time.Second), Stop: cfg.stop,
		Grace: cfg.KillAfter.or(30 * time.Second),
		Note:  a.note, Output: daemon.CommandOutput(),
	})
	return result{status.ExitCode(), err}
}
