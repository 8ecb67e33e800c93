package agent

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/template"
	"github.com/hizo/hizo/cmd/hizo/internal/supervise"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/cmd/internal/timespan"
)

// MaxConfig is the maximum size of a configuration file, in bytes.
const MaxConfig = 1 << 20

// Config is the configuration of an agent. It refers to secrets but contains none.
type Config struct {
	Execution string `yaml:"execution"` // names the agent in the audit log; default "agent"
	// Pipeline makes the agent fetch all variables of its pipeline. A pipeline is a set of
	// variables that is stored in the cluster and assigned to the agent's identity.
	Pipeline bool `yaml:"pipeline"`
	// maps a variable name to a secret reference or an encrypted variable
	Variables map[string]string `yaml:"variables"`
	Files     []FileConfig      `yaml:"files"`
	Command   *CommandConfig    `yaml:"command"`
	Socket    *SocketConfig     `yaml:"socket"`
	VaultAPI  *VaultConfig      `yaml:"vault_api"`
	AWS       *AWSConfig        `yaml:"aws"`
	Connect   []ConnectConfig   `yaml:"connect"`
	Cache     *CacheConfig      `yaml:"cache"`
}

// FileConfig is a file that the agent keeps up to date.
type FileConfig struct {
	Path     string `yaml:"path"`
	Template string `yaml:"template"`
	// TemplateFile is the path of a file that holds the template. It is an alternative to Template.
	TemplateFile string        `yaml:"template_file"`
	Mode         string        `yaml:"mode"`  // octal; default 0400
	Owner        string        `yaml:"owner"` // user name or ID; default: the agent's user
	Group        string        `yaml:"group"`
	Reload       *ReloadConfig `yaml:"reload"`

	mode     os.FileMode
	uid, gid int // owner of the file; -1 means the agent's own user or group
	template *template.Template
}

// ReloadConfig configures how the program that reads a file is notified of a change.
type ReloadConfig struct {
	Signal  string   `yaml:"signal"` // signal to send to the process named in PIDFile
	PIDFile string   `yaml:"pid_file"`
	Command []string `yaml:"command"` // command to run instead of sending a signal; runs without a shell
	Timeout Duration `yaml:"timeout"` // timeout of Command; default 30s

	signal syscall.Signal
}

// CommandConfig is a command that gets the values in its environment.
type CommandConfig struct {
	Argv      []string `yaml:"argv"`
	Variables []string `yaml:"variables"` // names of the variables to pass to the command; default: all
	// action when a value changes: none (default), restart, signal:NAME or exec:COMMAND
	OnChange   string   `yaml:"on_change"`
	Splay      Duration `yaml:"splay"` // maximum random delay before reacting to a change; default 10s
	StopSignal string   `yaml:"stop_signal"`
	KillAfter  Duration `yaml:"kill_after"` // time between StopSignal and SIGKILL; default 30s

	reaction supervise.Reaction
	stop     syscall.Signal
}

// SocketConfig is a Unix socket where local users can get values.
type SocketConfig struct {
	Path  string        `yaml:"path"`
	Allow []AllowConfig `yaml:"allow"`
}

// AllowConfig lists the values that one local user is allowed to read from the socket.
type AllowConfig struct {
	User      string   `yaml:"user"` // user name or ID
	Variables []string `yaml:"variables"`
	// Secrets lists the secrets that the user can request on demand. Each entry is a name
	// ("ml/db"), a prefix ("ml/") or "*".
	Secrets []string `yaml:"secrets"`

	uid uint32
}

// CacheConfig configures the disk cache, which lets the agent start while the cluster is
// unreachable.
type CacheConfig struct {
	File    string `yaml:"file"`
	KeyFile string `yaml:"key_file"` // file with the cache's encryption key; created if missing
	// MaxAge is how long cached values may be used. Its default and its maximum is the time limit
	// that the pipeline sets for offline use.
	MaxAge Duration `yaml:"max_age"`
}

// Duration is a duration such as "90s" or "1h".
type Duration time.Duration

// UnmarshalYAML implements yaml.InterfaceUnmarshaler.
func (d *Duration) UnmarshalYAML(read func(any) error) error {
	var text string
	if err := read(&text); err != nil {
		return err
	}
	v, err := timespan.Parse(text)
	if err != nil {
		return fmt.Errorf("%q is not a duration: write it as 90s, 15m or 1h", text)
	}
	*d = Duration(v)
	return nil
}

func (d Duration) or(otherwise time.Duration) time.Duration {
	return cmp.Or(time.Duration(d), otherwise)
}

// ParseConfig parses and validates a configuration. It rejects unknown keys, and reports their line
// and column. Relative paths are resolved against dir.
func ParseConfig(data []byte, dir string) (*Config, error) {
	c := &Config{Execution: "agent"}
	// Omit the source text from errors: it may contain a secret.
	if err := yaml.NewDecoder(bytes.NewReader(data), yaml.Strict()).Decode(c); err != nil && !errors.Is(err, io.EOF) {
		return nil, errors.New(yaml.FormatError(err, false, false))
	}
	if len(c.Files)+len(c.Connect) == 0 && c.Command == nil && c.Socket == nil && c.VaultAPI == nil && c.AWS == nil {
		return nil, errors.New(
			"the configuration has nothing to do: add files, a command, a socket, connect, vault_api or aws")
	}
	for key, text := range c.Variables {
		if _, err := values.ParseWant(key, text); err != nil {
			return nil, fmt.Errorf("variables: %s: %w", key, err)
		}
		if _, err := name.Variable(key); err != nil {
			return nil, fmt.Errorf("variables: %w", err)
		}
	}
	abs := func(path *string) {
		if *path != "" && !filepath.IsAbs(*path) {
			*path = filepath.Join(dir, *path)
		}
	}
	for i := range c.Files {
		f := &c.Files[i]
		abs(&f.Path)
		abs(&f.TemplateFile)
		if f.Reload != nil {
			abs(&f.Reload.PIDFile)
		}
		if err := f.check(); err != nil {
			return nil, fmt.Errorf("files: %s: %w", f.Path, err)
		}
		if slices.ContainsFunc(c.Files[:i], func(other FileConfig) bool { return other.Path == f.Path }) {
			return nil, fmt.Errorf("files: %s is configured twice", f.Path)
		}
	}
	if c.Command != nil {
		if err := c.Command.check(); err != nil {
			return nil, fmt.Errorf("command: %w", err)
		}
	}
	if c.Socket != nil {
		abs(&c.Socket.Path)
		if err := c.Socket.check(); err != nil {
			return nil, fmt.Errorf("socket: %w", err)
		}
	}
	if c.VaultAPI != nil {
		abs(&c.VaultAPI.Socket)
		if err := c.VaultAPI.check(); err != nil {
			return nil, fmt.Errorf("vault_api: %w", err)
		}
	}
	if c.AWS != nil {
		abs(&c.AWS.TokenFile)
		if err := c.AWS.check(); err != nil {
			return nil, fmt.Errorf("aws: %w", err)
		}
	}
	for i := range c.Connect {
		l := &c.Connect[i]
		if err := l.check(abs); err != nil {
			return nil, fmt.Errorf("connect: %s: %w", l.Upstream, err)
		}
		if l.EnvFile != "" && slices.ContainsFunc(c.Connect[:i], func(other ConnectConfig) bool {
			return other.EnvFile == l.EnvFile
		}) {
			return nil, fmt.Errorf("connect: %s is configured twice", l.EnvFile)
		}
	}
	if c.Cache != nil {
		abs(&c.Cache.File)
		abs(&c.Cache.KeyFile)
		if err := c.Cache.check(); err != nil {
			return nil, fmt.Errorf("cache: %w", err)
		}
	}
	return c, c.checkNames()
}

func (f *FileConfig) check() error {
	if f.Path == "" {
		return errors.New("path is missing")
	}
	if (f.Template == "") == (f.TemplateFile == "") {
		return errors.New("set either template or template_file")
	}
	text := f.Template
	if f.TemplateFile != "" {
		b, err := os.ReadFile(f.TemplateFile)
		if err != nil {
			return err
		}
		text = string(b)
	}
	var err error
	if f.template, err = template.Parse(filepath.Base(f.Path), text); err != nil {
		return err
	}
	mode, err := strconv.ParseUint(cmp.Or(f.Mode, "0400"), 8, 32)
	if err != nil || mode&^0o777 != 0 {
		return fmt.Errorf("mode %s is not a valid file mode: write it like \"0440\"", f.Mode)
	}
	f.mode = os.FileMode(mode)
	if f.uid, err = lookupUser(f.Owner); err != nil {
		return err
	}
	if f.gid, err = lookupGroup(f.Group); err != nil {
		return err
	}
	if f.Reload != nil {
		return f.Reload.check()
	}
	return nil
}

func (r *ReloadConfig) check() error {
	switch {
	case len(r.Command) > 0 && r.Signal == "" && r.PIDFile == "":
		return nil
	case len(r.Command) == 0 && r.Signal != "" && r.PIDFile != "":
		var err error
		r.signal, err = supervise.ParseSignal(r.Signal)
		return err
	}
	return errors.New("reload needs either a command, or a signal and a pid_file")
}

func (c *CommandConfig) check() error {
	if len(c.Argv) == 0 {
		return errors.New("argv is missing")
	}
	var err error
	if c.reaction, err = supervise.ParseReaction(cmp.Or(c.OnChange, "none")); err != nil {
		return fmt.Errorf("on_change: %w", err)
	}
	if c.stop, err = supervise.ParseSignal(cmp.Or(c.StopSignal, "TERM")); err != nil {
		return fmt.Errorf("stop_signal: %w", err)
	}
	return nil
}

func (s *SocketConfig) check() error {
	if s.Path == "" || len(s.Allow) == 0 {
		return errors.New("path and allow are needed: allow says which user gets which variables")
	}
	for i := range s.Allow {
		a := &s.Allow[i]
		uid, err := lookupUser(a.User)
		if err != nil {
			return err
		}
		if uid < 0 || len(a.Variables)+len(a.Secrets) == 0 {
			return errors.New("each entry of allow names a user and variables or secrets")
		}
		for _, pattern := range a.Secrets {
			example := pattern
			if strings.HasSuffix(pattern, "/") {
				example += "a"
			}
			if _, err := name.ParseResource(example); pattern != "*" && (err != nil || strings.Contains(pattern, "*")) {
				return fmt.Errorf(`secrets: %s: write a secret as ml/db, all below a folder as ml/, or all as "*"`,
					pattern)
			}
		}
		a.uid = uint32(uid)
	}
	return nil
}

func (c *CacheConfig) check() error {
	switch {
	case c.File == "" || c.KeyFile == "":
		return errors.New("file and key_file are needed")
	case filepath.Dir(c.File) == filepath.Dir(c.KeyFile):
		return errors.New("key_file is in the same directory as the file that it decrypts: put it elsewhere, best in memory (/run) or on another device")
	}
	return nil
}

// OnDemand returns the patterns of the secrets that the agent fetches when a process asks for them.
func (c *Config) OnDemand() (patterns []string) {
	if c.Socket != nil {
		for _, a := range c.Socket.Allow {
			patterns = append(patterns, a.Secrets...)
		}
	}
	if c.AWS != nil {
		patterns = append(patterns, c.AWS.Secret)
	}
	slices.Sort(patterns)
	return slices.Compact(patterns)
}

// everyVariable is the wildcard that selects all variables in a list of variable names.
const everyVariable = "*"

// selects reports whether `list` contains the variable or the wildcard "*". The wildcard matches
// only valid variable names. So it does not match the internal variables that are created for
// templates, whose names are secret references (see Config.Job).
func selects(list []string, variable string) bool {
	_, err := name.Variable(variable)
	return slices.Contains(list, variable) || err == nil && slices.Contains(list, everyVariable)
}

// checkNames returns an error if the configuration refers to an undefined variable. If a pipeline
// is configured, every name is accepted, because the pipeline's variables are not known in advance.
func (c *Config) checkNames() error {
	check := func(where string, variables []string) error {
		for _, v := range variables {
			switch _, defined := c.Variables[v]; {
			case v == everyVariable:
			case strings.Contains(v, everyVariable):
				return fmt.Errorf(`variables: %s is a pattern: list the names, or "*" for all`, v)
			case !defined && !c.Pipeline:
				return fmt.Errorf("%s uses the variable %s, which is not defined: add it to variables, or set pipeline",
					where, v)
			}
		}
		return nil
	}
	var errs []error
	for _, f := range c.Files {
		errs = append(errs, check("files: "+f.Path, f.template.Variables))
	}
	if c.Command != nil {
		errs = append(errs, check("command", c.Command.Variables))
	}
	if c.Socket != nil {
		for _, a := range c.Socket.Allow {
			errs = append(errs, check("socket", a.Variables))
		}
	}
	return cmp.Or(errs...)
}

// Job returns the request that the agent sends to the cluster. Each secret reference in a template
// becomes an internal variable whose name is the reference itself. A reference is not a valid
// variable name, so it cannot collide with a configured variable.
func (c *Config) Job() (values.Job, error) {
	job := values.Job{Execution: c.Execution, Pipeline: c.Pipeline}
	add := func(variable, text string) error {
		if slices.ContainsFunc(job.Wants, func(w values.Want) bool { return w.Name == variable }) {
			return nil
		}
		want, err := values.ParseWant(variable, text)
		job.Wants = append(job.Wants, want)
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(c.Variables)) {
		if err := add(key, c.Variables[key]); err != nil {
			return job, err
		}
	}
	for _, f := range c.Files {
		for _, ref := range f.template.References {
			if err := add(ref, ref); err != nil {
				return job, err
			}
		}
	}
	return job, nil
}
