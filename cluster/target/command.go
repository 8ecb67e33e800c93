package target

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/google/uuid"
)

// Command is a program that a node's configuration allows. Users who set a rotation can only choose such a program, by its
// name.
type Command struct {
	Path    string        // absolute; a file that only its owner may write
	Args    []string      // after the path
	User    string        // the user that the program runs as; needed where hizod runs as root
	Timeout time.Duration // default 20 s
	// SameUser lets the program run as hizod's own user, where hizod is not root. The program can then read everything that
	// hizod can read, the PIN file included.
	SameUser bool
}

// commands changes a value by running a program, once for each step. The new value is made as for the target
// "generated".
//
// The program reads one JSON object (commandInput) from standard input. Its arguments and its environment hold no values. Its
// exit code is the answer: 0 for success, 65 (EX_DATAERR) for a refusal that will stay, any other for a failure that may pass.
// What the program prints is thrown away, because it may hold a value.
//
// The program runs in a process group of its own, with an empty environment, only its three descriptors, and no supplementary
// groups. When its time is over, it is killed with everything that it has started.
type commands struct{ allowed map[string]Command }

// ErrCommand marks errors in the list of allowed programs.
var ErrCommand = errors.New("rotation command")

// NewCommand makes the target of kind "command".
func NewCommand(allowed map[string]Command) (Target, error) {
	for _, name := range slices.Sorted(maps.Keys(allowed)) {
		c := allowed[name]
		wrong := func(format string, args ...any) error {
			return fmt.Errorf("%w %s: %s", ErrCommand, name, fmt.Sprintf(format, args...))
		}
		switch {
		case name == "" || strings.ContainsAny(name, " /="):
			return nil, wrong("the name must be one word")
		case !filepath.IsAbs(c.Path):
			return nil, wrong("path: %q is not absolute", c.Path)
		case c.Timeout < 0 || c.Timeout > 10*time.Minute:
			return nil, wrong("timeout: at most 10 minutes")
		case os.Geteuid() == 0 && (c.User == "" || c.SameUser):
			return nil, wrong("user: missing; hizod runs as root and the command must not")
		case os.Geteuid() != 0 && c.User != "":
			return nil, wrong("user: only root can run a command as another user; leave user out and set same_user, but then the command can read everything that hizod can read")
		case os.Geteuid() != 0 && !c.SameUser:
			return nil, wrong("same_user: hizod is not root, so the command would run as hizod's own user and could read the PIN file; set same_user if you accept that")
		}
		if c.User != "" {
			if _, err := credentialOf(c.User); err != nil {
				return nil, wrong("user: %v", err)
			}
		}
	}
	return &commands{maps.Clone(allowed)}, nil
}

// credentialOf finds a user, who must not be root.
func credentialOf(name string) (*syscall.Credential, error) {
	u, err := user.Lookup(name)
	if err != nil {
		return nil, err
	}
	uid, err1 := strconv.ParseUint(u.Uid, 10, 32)
	gid, err2 := strconv.ParseUint(u.Gid, 10, 32)
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	if uid == 0 || gid == 0 {
		return nil, fmt.Errorf("%s is root", name)
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid), Groups: []uint32{}}, nil
}

// commandParam begins the names of options that are for the program itself.
const commandParam = "param_"

func (c *commands) read(config map[string]string) (Command, generation, error) {
	o := read(config)
	g, name := o.generation(), o.text("command", "")
	for option := range config {
		if strings.HasPrefix(option, commandParam) {
			o.known = append(o.known, option)
		}
	}
	run, ok := c.allowed[name]
	if !ok {
		o.fail("option command: this node does not allow a command %q; its configuration lists the commands that may run (rotation.commands)", name)
	}
	return run, g, o.done()
}

// Check reads the options and looks at the program's file.
func (c *commands) Check(config map[string]string) error {
	run, _, err := c.read(config)
	if err != nil {
		return err
	}
	return run.check()
}

// check returns an error if somebody other than the node's administrator may have changed the program.
func (c *Command) check() error {
	info, err := os.Stat(c.Path)
	switch {
	case err != nil:
		return fmt.Errorf("%s is not there", c.Path)
	case !info.Mode().IsRegular() || info.Mode()&0o111 == 0:
		return fmt.Errorf("%s is not a program", c.Path)
	case info.Mode()&0o022 != 0:
		return fmt.Errorf("%s can be written by others than its owner: chmod go-w", c.Path)
	}
	if st, ok := info.Sys().(*syscall.Stat_t); ok && st.Uid != 0 && int(st.Uid) != os.Geteuid() {
		return fmt.Errorf("%s belongs neither to root nor to hizod's user", c.Path)
	}
	return nil
}

func (c *commands) Rehearse(ctx context.Context, a Attempt) (r Rehearsal) {
	_, g, err := c.read(a.Config)
	if err != nil {
		r.add(Fails, "%v", err)
		return r
	}
	r = rehearseByVerify(ctx, c, a, g.field, "the command")
	r.add(Unchecked, "whether the other nodes have the command: any node can become the leader")
	return r
}

// Stage has the program verify the present value, and makes the next one.
func (c *commands) Stage(ctx context.Context, a Attempt) (Value, error) {
	s := step{"command", "stage"}
	_, g, err := c.read(a.Config)
	if err != nil {
		return nil, s.permanent("%v", err)
	}
	if err := proveByVerify(ctx, c, a, g.field); err != nil {
		return nil, err
	}
	return g.value(s, a.Old)
}

func (c *commands) Apply(ctx context.Context, a Attempt) error { return c.run(ctx, "apply", a) }
func (c *commands) Verify(ctx context.Context, a Attempt) error {
	return c.run(ctx, "verify", forVerify(a))
}
func (c *commands) Retire(ctx context.Context, a Attempt) error { return c.run(ctx, "retire", a) }
func (c *commands) Fence(ctx context.Context, a Attempt) error  { return c.run(ctx, "fence", a) }

// commandInput is what the program reads. Values are in base64.
type commandInput struct {
	Version int               `json:"version"`
	Stage   string            `json:"stage"` // apply, verify, retire or fence
	Attempt string            `json:"attempt"`
	Vault   string            `json:"vault"`
	Path    string            `json:"path"`
	Params  map[string]string `json:"params"`
	Admin   map[string][]byte `json:"admin"`
	Old     map[string][]byte `json:"old"`
	New     map[string][]byte `json:"new"`
}

// bare returns the fields of a value for JSON, which writes bytes in base64.
func bare(v Value) map[string][]byte {
	if v == nil {
		return nil
	}
	out := make(map[string][]byte, len(v))
	for name, b := range v {
		out[name] = b.Reveal()
	}
	return out
}

// exitRefused is the exit code by which a program says that it will never accept this value.
const exitRefused = 65

func (c *commands) run(ctx context.Context, name string, a Attempt) error {
	s := step{"command", name}
	run, _, err := c.read(a.Config)
	if err != nil {
		return s.permanent("%v", err)
	}
	if err := run.check(); err != nil {
		return s.passing(nil, "%v", err)
	}
	in := commandInput{
		Version: 1, Stage: name, Attempt: uuid.UUID(a.ID).String(), Vault: a.Vault, Path: a.Path, Params: map[string]string{},
		Admin: bare(a.Admin), Old: bare(a.Old), New: bare(a.New),
	}
	for option, value := range a.Config {
		if param, ok := strings.CutPrefix(option, commandParam); ok {
			in.Params[param] = value
		}
	}
	stdin, err := json.Marshal(in)
	if err != nil {
		return err
	}
	defer clear(stdin)
	timeout := cmp.Or(run.Timeout, 20*time.Second)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	process, err := run.prepare(ctx, stdin)
	if err != nil {
		return s.passing(nil, "the command cannot be run: check its user in the node's configuration")
	}
	err = process.Run()
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return s.passing(ctx.Err(), "the command had not ended after %v and was killed", timeout)
	case exited && exit.ExitCode() == exitRefused:
		return s.permanent("the command ended with code %d: refused", exitRefused)
	case exited && exit.ExitCode() >= 0:
		return s.passing(nil, "the command ended with code %d", exit.ExitCode())
	case exited:
		return s.passing(nil, "a signal ended the command")
	}
	return s.passing(nil, "the command could not be started: check that its user can run %s", run.Path)
}

// prepare makes the process without starting it.
func (c *Command) prepare(ctx context.Context, stdin []byte) (*exec.Cmd, error) {
	cmd := exec.CommandContext(ctx, c.Path, c.Args...)
	cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8"}
	cmd.Dir = "/"
	cmd.Stdin = bytes.NewReader(stdin)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if c.User != "" {
		credential, err := credentialOf(c.User)
		if err != nil {
			return nil, err
		}
		cmd.SysProcAttr.Credential = credential
	}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second // for a process that has left the group and keeps standard input open
	return cmd, closeOnExec()
}
