package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/cmd/hizo/internal/contexts"
	"github.com/hizo/hizo/cmd/internal/about"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
	"github.com/hizo/hizo/cmd/internal/daemon"
)

// Globals are the flags of every command.
type Globals struct {
	Addrs     []string      `env:"HIZO_ADDRS" placeholder:"HOST:PORT" help:"Client addresses of one or more nodes (HIZO_ADDRS)."`
	CACert    string        `name:"cacert" env:"HIZO_CACERT" type:"path" placeholder:"FILE" help:"File with the cluster's CA certificate in PEM (HIZO_CACERT)."`
	Context   string        `env:"HIZO_CONTEXT" placeholder:"NAME" help:"Use this saved cluster and its login (HIZO_CONTEXT)."`
	TokenFile string        `env:"HIZO_TOKEN_FILE" type:"path" placeholder:"FILE" help:"File that stores the token (HIZO_TOKEN_FILE; default: the context's)."`
	Format    string        `enum:"table,json,yaml" default:"table" help:"Output format: table, json or yaml."`
	JSON      bool          `name:"json" help:"Short for --format json."`
	Timeout   time.Duration `help:"Timeout for one request, including all retries. Default: 30s, or 2m while a node is working on it." placeholder:"TIME"`
	Verbose   bool          `short:"v" help:"Report every retried request on standard error."`
}

// Session is what all commands share: the global flags, the standard streams and the client.
type Session struct {
	Args         []string // the command line, whose credentials Fail keeps out of errors
	Ctx          context.Context
	Flags        *Globals
	Stdin        *os.File
	Stdout       *os.File
	Stderr       *os.File
	Queue        *daemon.Queue  // if set, messages go through this queue instead of directly to Stderr
	Pipeline     string         // VAULT/NAME of the pipeline selected by `hizo run --pipeline`
	QueueTimeout time.Duration  // client.Config.QueueTimeout; set by commands that run in jobs
	Client       *client.Client // created on first use
	sent         sync.Map       // set of the RPC methods that this command has called
	Quiet        bool           // if set, the first use of a project file is neither shown nor recorded

	selectOnce, projectOnce sync.Once
	selectErr, projectErr   error
	selection               Selection
	projectFile             *contexts.Project

	caOnce sync.Once
	ca     []byte // content of the --cacert file
	caErr  error
}

// Close closes the client, if there is one.
func (s *Session) Close() {
	if s.Client != nil {
		s.Client.Close()
	}
}

// Config builds a client configuration, without a token, for the cluster that Select chooses.
func (s *Session) Config() (client.Config, error) {
	chosen, err := s.Select()
	if s.Flags.TokenFile != "" {
		err = s.checkNotRedirected()
	}
	if err != nil {
		return client.Config{}, err
	}
	addrs := s.Flags.Addrs
	if len(addrs) == 0 && chosen.Context != nil {
		addrs = chosen.Context.Addrs
	}
	if len(addrs) == 0 {
		return client.Config{}, errors.New(
			"no cluster address configured: set HIZO_ADDRS or --addrs to HOST:PORT of one or more nodes; `hizo login` saves it")
	}
	ca, err := s.ReadCA()
	return s.ConfigFor(addrs, ca), err
}

// ConfigFor builds a client configuration, without a token, for the given cluster.
func (s *Session) ConfigFor(addrs []string, ca []byte) client.Config {
	cfg := client.Config{
		Addrs: addrs, CA: ca, Timeout: s.Flags.Timeout, UserAgent: "hizo/" + about.Version(), Sending: s.RecordRequest,
		Pipeline: s.Pipeline, QueueTimeout: s.QueueTimeout,
	}
	if s.Flags.Verbose {
		cfg.Logger = slog.New(slog.NewTextHandler(s.Log(), &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return cfg
}

// ReadCA reads the cluster's CA certificate, which is used to verify the cluster's nodes and the
// public keys of pipelines. It reads the --cacert file only once, because that can be a pipe.
func (s *Session) ReadCA() ([]byte, error) {
	if s.Flags.CACert == "" {
		chosen, err := s.Select()
		if err != nil {
			return nil, err
		}
		if chosen.Context != nil {
			return chosen.Context.CA, nil
		}
		return nil, errors.New(
			"no cluster CA configured: set HIZO_CACERT or --cacert to the file that `hizo cluster init` wrote")
	}
	s.caOnce.Do(func() { s.ca, s.caErr = ReadFile(s.Flags.CACert, 1<<20) })
	if s.caErr != nil {
		return nil, fmt.Errorf("read the cluster's CA: %w", s.caErr)
	}
	return s.ca, nil
}

// UseCA supplies the content of the --cacert file, which another process has read. Call it before
// ReadCA.
func (s *Session) UseCA(ca []byte) { s.caOnce.Do(func() { s.ca = ca }) }

// NoSavedLoginVariable is set by a `hizo run` that has a login of its own, or no socket. Commands and
// the Python package then do not use the saved login, which may belong to another identity. The
// value differs between logins, so that the package can tell them apart.
const NoSavedLoginVariable = "HIZO_NO_SAVED_LOGIN"

// CheckSavedLogin returns an error if the command would use or replace the saved login, and must not.
func (s *Session) CheckSavedLogin() error {
	if s.Flags.TokenFile == "" && os.Getenv(NoSavedLoginVariable) != "" {
		return errors.New("inside this `hizo run`, the saved login is not used, because it may belong to another identity: pass --token-file, or unset " + NoSavedLoginVariable)
	}
	return nil
}

// Connect returns a client that authenticates with the token file. It contacts the cluster only if
// a person's login is due for renewal.
func (s *Session) Connect() (*client.Client, error) {
	if s.Client != nil {
		return s.Client, nil
	}
	if err := s.CheckSavedLogin(); err != nil {
		return nil, err
	}
	cfg, err := s.Config()
	if err != nil {
		return nil, err
	}
	path, err := s.TokenPath()
	if err != nil {
		return nil, err
	}
	s.warnIfReadable(path)
	cfg.Token = client.TokenFile(path)
	cfg.Notice = s.NoticeOnce(path + ".notice")
	s.renewLogin(cfg)
	s.Client, err = client.New(cfg)
	return s.Client, err
}

// NoticeOnce returns a function that prints notices from the cluster. The function skips a notice
// that is the same as the previous one. The last notice is saved in the file at path, so that later
// commands skip it too.
func (s *Session) NoticeOnce(path string) func(string) {
	var mu sync.Mutex
	var shown string
	return func(text string) {
		mu.Lock()
		defer mu.Unlock()
		if shown == "" {
			b, _ := os.ReadFile(path)
			shown = string(b)
		}
		if text == shown {
			return
		}
		shown = text
		s.Note("notice: %s", text)
		if err := atomicfile.Write(path, []byte(text)); err != nil {
			s.Note("this notice will be shown again: %v", err)
		}
	}
}

// TokenPath returns the path of the token file. Without --token-file and without a context, that is
// a file that `hizo login` never writes.
func (s *Session) TokenPath() (string, error) {
	if s.Flags.TokenFile != "" {
		return s.Flags.TokenFile, nil
	}
	chosen, err := s.Select()
	if err != nil {
		return "", err
	}
	if chosen.Context != nil {
		return chosen.Context.TokenFile(), nil
	}
	store, err := contexts.UserStore()
	if err != nil {
		return "", fmt.Errorf("cannot determine the path of the token file (%w): set HIZO_TOKEN_FILE", err)
	}
	return filepath.Join(string(store), "token"), nil
}

// warnIfReadable warns if other users can read a credential file. This is only a warning, because
// credential files on mounted volumes are often readable by others. It does nothing on Windows,
// which has no file modes.
func (s *Session) warnIfReadable(path string) {
	if st, err := os.Stat(path); err == nil && !OnWindows && st.Mode().IsRegular() && st.Mode().Perm()&0o077 != 0 {
		s.Note("warning: others can read %s (mode %04o): chmod 600 it", path, st.Mode().Perm())
	}
}

// Note prints a message for the user on standard error. Standard output is reserved for results.
func (s *Session) Note(format string, args ...any) {
	text := display.Printable(fmt.Sprintf(format, args...))
	if rest, ok := strings.CutPrefix(text, "warning:"); ok {
		text = StyleOf(s.Stderr).yellow("warning:") + rest
	}
	fmt.Fprintln(s.Log(), text)
}

// Log returns the writer for messages on standard error.
func (s *Session) Log() io.Writer {
	if s.Queue != nil {
		return s.Queue
	}
	return s.Stderr
}

// Flush waits briefly until the queued messages are written.
func (s *Session) Flush() {
	if s.Queue != nil {
		s.Queue.Flush()
	}
}

// Interactive reports whether the user can be prompted: standard input and standard error are
// terminals.
func (s *Session) Interactive() bool {
	return term.IsTerminal(int(s.Stdin.Fd())) && term.IsTerminal(int(s.Stderr.Fd()))
}

// OnWindows is true in builds for Windows.
const OnWindows = runtime.GOOS == "windows"
