package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/broker"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// ConnectConfig configures a local listener of the credential proxy. Jobs connect to the listener,
// and the proxy forwards them to a server (the upstream).
type ConnectConfig struct {
	Upstream string `yaml:"upstream"` // name of the upstream, as VAULT/NAME
	Listen   string `yaml:"listen"`   // a directory for a Unix socket, or a loopback address with its port
	// Users lists the local users who are allowed to connect, by name or ID. "*" allows anyone who
	// has the listener's password. The default is the agent's user.
	Users []string `yaml:"users"`
	// EnvFile is a file to which the agent writes the listener's connection details, such as its
	// URL and password, as a shell script.
	EnvFile string `yaml:"env_file"`

	upstream name.Upstream
	tcp      bool
	allowed  localUsers
}

func (c *ConnectConfig) check(abs func(*string)) (err error) {
	if c.upstream, err = name.ParseUpstream(c.Upstream); err != nil {
		return err
	}
	c.tcp = strings.Contains(c.Listen, ":")
	if c.allowed, err = lookupUsers(c.Users, c.tcp); err != nil {
		return err
	}
	abs(&c.EnvFile)
	switch {
	case c.Listen == "":
		return errors.New("set listen to a directory, or to an address such as 127.0.0.1:6432")
	case c.tcp && c.EnvFile == "":
		return errors.New("env_file is missing: jobs find the pass for a port there")
	case c.tcp:
		return checkLoopback(c.Listen)
	case c.allowed.everybody:
		return errors.New(`a socket asks for no pass, so users can't be "*": name them`)
	}
	abs(&c.Listen)
	return nil
}

// Untrusted returns the OS user IDs that the jobs run as. Those users must not be able to read the
// agent's own credential. Untrusted returns an error if the configuration lets a job run as the
// agent's user.
func (c *Config) Untrusted() (uids []uint32, err error) {
	if c.Command != nil {
		return nil, errors.New(
			"the command runs as the agent's user: start it as another user, and list that one under connect")
	}
	var all []localUsers
	for _, l := range c.Connect {
		all = append(all, l.allowed)
	}
	if c.VaultAPI != nil {
		all = append(all, c.VaultAPI.allowed)
	}
	if c.AWS != nil {
		all = append(all, c.AWS.allowed)
	}
	if c.Socket != nil {
		for _, a := range c.Socket.Allow {
			uids = append(uids, a.uid)
		}
	}
	for _, users := range all {
		uids = append(uids, users.uids...)
	}
	if len(uids) == 0 || slices.Contains(uids, uint32(os.Getuid())) ||
		slices.ContainsFunc(all, func(u localUsers) bool { return u.everybody }) {
		err = errors.New("jobs may run as the agent's user: name other users at each listener")
	}
	return uids, err
}

// listeningSource wraps a values.Source and delays opening the credential proxy's listeners until
// the first Fetch. Opening a listener requires the cluster, so the delay lets the agent start from
// its disk cache while the cluster is unreachable.
type listeningSource struct {
	values.Source
	cluster *client.Client
	broker  *broker.Broker
	log     *slog.Logger
	pending []ConnectConfig // listeners that are not open yet
	failure error           // the first error of the last attempt to open them
	running bool            // whether the agent already serves values
}

// Fetch implements values.Source. A listener that cannot be opened makes the result partial.
func (s *listeningSource) Fetch(ctx context.Context) (*values.Set, error) {
	s.failure = nil
	wait := ctx
	if s.running { // an upstream that waits for a lease must not delay the other values
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(ctx, time.Second)
		defer cancel()
	}
	for i := 0; i < len(s.pending); {
		c := s.pending[i]
		at, err := s.broker.Listen(wait, c.upstream, broker.Listener{
			Open: c.open, Admit: c.admit, Pass: c.earlierPass(),
		})
		if values.IsDenial(err) || client.IsOutage(err) && !values.IsSourceOutage(err) {
			s.cluster.DiscardToken(err) // if the token was rejected, the next Fetch logs in again
			return nil, err
		}
		if err != nil {
			s.failure, i = cmp.Or(s.failure, err), i+1
			continue
		}
		s.pending = slices.Concat(s.pending[:i], s.pending[i+1:])
		if err := s.announce(ctx, c, at); err != nil {
			return nil, fmt.Errorf("connect: env_file: %w", err)
		}
	}
	set, err := s.Source.Fetch(ctx)
	if err == nil && s.failure != nil {
		return nil, &values.PartialError{Set: set, Err: s.failure}
	}
	return set, err
}

// announce writes a listener's env_file, and logs that the listener is ready. If the disk is full,
// it retries in the background.
func (s *listeningSource) announce(ctx context.Context, c ConnectConfig, at broker.Endpoint) error {
	publish := func() error {
		err := c.publish(at)
		if err == nil {
			s.log.Info("the broker is ready", slog.String("upstream", c.Upstream), slog.String("listen", c.Listen))
		}
		return err
	}
	err := publish()
	if !isDiskFull(err) {
		return err
	}
	s.log.Error("cannot write env_file: retrying", slog.Any("error", err))
	go func() {
		for values.Sleep(ctx, time.Second) {
			if publish() == nil {
				return
			}
		}
	}()
	return nil
}

// Resolve is the values.Cluster.Broker of the agent's source. It fails while a configured listener
// of the upstream is not open, because the broker would open a different listener in its place.
func (a *Agent) Resolve(ctx context.Context, ref name.ConnectReference) (string, error) {
	s := a.listeners
	if slices.ContainsFunc(s.pending, func(c ConnectConfig) bool { return c.upstream == ref.Upstream }) {
		return "", s.failure
	}
	return s.broker.Resolve(ctx, ref)
}

func (c *ConnectConfig) open(socket string) (net.Listener, error) {
	if c.tcp {
		return net.Listen("tcp", c.Listen)
	}
	if err := makeOpenDir(c.Listen); err != nil {
		return nil, err
	}
	return openSocket(filepath.Join(c.Listen, socket), len(c.Users) > 0)
}

// makeOpenDir creates missing directories with mode 0755, regardless of the umask.
func makeOpenDir(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeOpenDir(filepath.Dir(path)); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o755); err != nil {
		return err
	}
	return chmodNoFollow(path, 0o755)
}

func (c *ConnectConfig) admit(conn net.Conn) (uint32, bool) {
	uid := c.allowed.user(conn)
	return uid, uid != unknownUID
}

// mode returns the file mode of EnvFile, which contains the listener's password. The file is
// normally world-readable, because the agent cannot chown it to a job's user. The password alone
// does not grant access, because the listener also checks the connecting user. If Users contains
// "*", the listener skips that check, so mode makes the file readable only by its owner and group.
func (c *ConnectConfig) mode() os.FileMode {
	if c.allowed.everybody {
		return 0o640
	}
	return 0o644
}

// earlierPass returns the listener password that env_file held before the agent restarted. It
// returns "" if the file has an unexpected owner or mode.
func (c *ConnectConfig) earlierPass() string {
	f, err := os.OpenFile(c.EnvFile, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return ""
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil || st.Mode() != c.mode() || int(st.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() {
		return ""
	}
	text, _ := io.ReadAll(f)
	return broker.PassOfScript(string(text))
}

func (c *ConnectConfig) publish(at broker.Endpoint) error {
	if c.EnvFile == "" {
		return nil
	}
	if err := makeOpenDir(filepath.Dir(c.EnvFile)); err != nil {
		return err
	}
	return replaceFile(c.EnvFile, func(f *os.File) error {
		_, err := f.WriteString(at.Script())
		return errors.Join(err, f.Chmod(c.mode()))
	})
}
