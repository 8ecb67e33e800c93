package run

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/launch"
	"github.com/hizo/hizo/cmd/hizo/internal/ramdir"
	"github.com/hizo/hizo/cmd/hizo/internal/runsocket"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// runJob describes the command that `hizo run` starts, and how secret values are delivered to it.
type runJob struct {
	path      string
	argv      []string
	vars      variables // variables from the environment, files and flags; pipeline variables are added later
	files     envFiles
	templates templates
	idTokens  []idTokenFile
	wants     values.Job
	pristine  bool
	inherited []string    // environment of this process, without credentials
	mode      os.FileMode // permissions of the in-memory secret files
	dir       *ramdir.Dir // directory of the in-memory secret files, or nil if there are none
	tracker   *tracker    // nil without --mask and --scan

	added  []string          // NAME=VALUE entries that describe the run's socket
	server *runsocket.Server // nil unless this process serves the socket
}

func (j *runJob) hasFiles() bool {
	return len(j.idTokens)+len(j.templates.given) > 0 ||
		slices.ContainsFunc(j.vars, func(v variable) bool { return v.as == asFile })
}

// losesValuesOnExit reports whether the flags give the command something that ends with its main
// process. This process then stays the parent, and warns of the processes that are left.
func (j *runJob) losesValuesOnExit() bool {
	return j.tracker != nil || j.hasFiles() ||
		slices.ContainsFunc(j.vars, func(v variable) bool { return v.as == asDescriptor })
}

// getenv returns the value that an environment variable of the command is known to have before any
// secrets are fetched. If a flag or an env file sets the variable to a value from the cluster,
// getenv returns the placeholder `unresolved`.
func (j *runJob) getenv(name string) string {
	switch v := j.vars.get(name); {
	case v.want != nil:
		return unresolved
	case v.name != "":
		return v.plain
	case j.pristine:
		return ""
	}
	return dotenv.Environ(j.inherited)[name]
}

// passedOn returns the inherited variables that the command gets.
func (j *runJob) passedOn(set *values.Set) []string {
	return values.Unset(j.inherited, func(key string) bool { return j.pristine || set.Has(key) || j.vars.has(key) })
}

// warnOfReferences warns about secret references (hizo://…) that the command would receive as
// literal text instead of as values.
func (j *runJob) warnOfReferences(set *values.Set, note func(format string, args ...any)) {
	values.WarnOfReferences(j.argv, j.passedOn(set), set, "pass it with --env or --env-file", note)
	for _, v := range j.vars {
		if value, ok := set.Get(v.name); ok && v.as != asVariable &&
			values.Resolved(v.name, value.Bytes.Reveal()) != nil {
			note("warning: the file of %s has a reference, which the command gets as text: references inside of values are not resolved", v.name)
		}
	}
}

// Live implements supervise.Job. It reports whether the variable's value is delivered in a file,
// and so can change while the command runs.
func (j *runJob) Live(name string) bool {
	return j.templates.own[name] || j.vars.get(name).as == asFile
}

// Update implements supervise.Job.
func (j *runJob) Update(set *values.Set) error {
	j.tracker.addSet(set, &j.templates)
	if j.server != nil {
		j.server.Update(set)
	}
	var errs []error
	var kept []variable
	for _, v := range j.vars { // remove files first, so that a failed write cannot prevent that
		switch {
		case v.as != asFile:
		case set.Denied != nil || slices.Contains(set.Unavailable, v.name):
			errs = append(errs, j.dir.Remove(v.name))
		default:
			kept = append(kept, v)
		}
	}
	if err := errors.Join(append(errs, j.templates.update(j.dir, set, j.mode))...); err != nil {
		return err
	}
	for _, v := range kept {
		value, ok := set.Get(v.name)
		if !ok {
			return fmt.Errorf("no value for %s", v.name)
		}
		if err := j.dir.Write(v.name, value.Bytes.Reveal(), j.mode); err != nil {
			return fmt.Errorf("%s: %w", v.name, err)
		}
	}
	return nil
}

// Command implements supervise.Job.
func (j *runJob) Command(set *values.Set) (child.Command, error) {
	cmd := child.Command{Path: j.path, Argv: j.argv}
	if err := j.Update(set); err != nil {
		return cmd, err
	}
	cmd.Env = append(j.passedOn(set), j.added...)
	if err := j.addVariables(&cmd, set); err != nil {
		for _, f := range cmd.Files {
			f.Close()
		}
		return cmd, err
	}
	cmd.Env = values.BypassProxy(cmd.Env, set)
	if j.tracker != nil && j.tracker.masks != nil {
		j.tracker.addLiterals(j.vars, cmd.Env)
		cmd.Masks = j.tracker.masks
	}
	if cmd.Masks != nil || os.Getenv("HIZO_MASK") == "1" { // an enclosing run can have --mask
		cmd.Env = j.withPythonMask(cmd.Env, set)
	}
	return cmd, nil
}

// addVariables adds the job's own variables to cmd. It does not add those inherited from the
// environment of this process.
func (j *runJob) addVariables(cmd *child.Command, set *values.Set) error {
	first := len(cmd.Env)
	for _, v := range j.vars {
		if v.want == nil && v.assignment == 0 {
			if err := addVariable(cmd, v.name, []byte(v.plain)); err != nil {
				return err
			}
		}
	}
	var overridden []string // pipeline variables that a literal value replaces
	for _, v := range set.Only(func(name string) bool { return !j.templates.own[name] }).Values {
		if j.vars.has(v.Name) && j.vars.get(v.Name).want == nil {
			overridden = append(overridden, v.Name+"="+string(v.Bytes.Reveal()))
		} else if err := j.add(cmd, v); err != nil {
			return err
		}
	}
	return j.files.expand(cmd, j.vars, append(overridden, cmd.Env[first:]...))
}

// Check implements supervise.Job. It verifies that there is enough space for the secret files, by
// writing a scratch file of the same size.
func (j *runJob) Check(set *values.Set) error {
	const scratch = "space-check" // no variable has this name
	var cmd child.Command
	err := j.addVariables(&cmd, set)
	for _, f := range cmd.Files {
		f.Close()
	}
	if err != nil {
		return err
	}
	size, err := j.templates.size(set)
	if err != nil {
		return err
	}
	for _, v := range set.Values {
		if j.vars.get(v.Name).as == asFile {
			size += v.Bytes.Len() + os.Getpagesize()
		}
	}
	if size == 0 {
		return nil
	}
	return errors.Join(j.dir.Write(scratch, make([]byte, size), j.mode), j.dir.Remove(scratch))
}

func (j *runJob) add(cmd *child.Command, v values.Value) error {
	switch j.vars.get(v.Name).as {
	case asFile:
		return addVariable(cmd, v.Name, []byte(j.dir.Path(v.Name)))
	case asDescriptor:
		f, err := launch.MemoryFile(v.Name, v.Bytes.Reveal(), j.mode)
		if err != nil {
			return fmt.Errorf("%s: %w", v.Name, err)
		}
		cmd.Files = append(cmd.Files, f)
		return addVariable(cmd, v.Name, []byte(launch.DescriptorPath(f)))
	}
	return addVariable(cmd, v.Name, v.Bytes.Reveal())
}

func addVariable(cmd *child.Command, name string, value []byte) error {
	entry, err := values.Entry(name, value, "use --secret-file")
	cmd.Env = append(cmd.Env, entry)
	return err
}

// GuardCmd is a hidden command that `hizo run --secret-file` starts as a separate process. That
// process removes the secret files if `hizo run` is killed.
type GuardCmd struct {
	Dir string `arg:""`
}

func (c *GuardCmd) Run(s *cli.Session) error { return ramdir.Guard(c.Dir, s.Stdin) }
