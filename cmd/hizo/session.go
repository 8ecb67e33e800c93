package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cmd/internal/about"
)

// Globals are the flags of every command.
type Globals struct {
	Addrs     []string      `env:"HIZO_ADDRS" placeholder:"HOST:PORT" help:"Client addresses of one or more nodes (HIZO_ADDRS)."`
	CACert    string        `name:"cacert" env:"HIZO_CACERT" type:"path" placeholder:"FILE" help:"The cluster's CA in PEM (HIZO_CACERT)."`
	TokenFile string        `env:"HIZO_TOKEN_FILE" type:"path" placeholder:"FILE" help:"Where the login's token is kept (HIZO_TOKEN_FILE; default: hizo/token in the user's configuration directory)."`
	Format    string        `enum:"table,json,yaml" default:"table" help:"Output as table, json or yaml."`
	Timeout   time.Duration `default:"30s" help:"Longest time for one request, with all its retries at all nodes."`
	Verbose   bool          `short:"v" help:"Report every retried request on standard error."`
}

// session is what all commands share: the global flags, the standard streams and the client.
type session struct {
	ctx      context.Context
	g        *Globals
	stdin    *os.File
	stdout   *os.File
	stderr   *os.File
	pipeline string         // VAULT/NAME that a run has named
	client   *client.Client // made at first use
	sent     sync.Map       // keys are the methods that this command has called
}

func (s *session) close() {
	if s.client != nil {
		s.client.Close()
	}
}

// config makes the configuration of a client from the global flags. It has no token yet.
func (s *session) config() (client.Config, error) {
	if len(s.g.Addrs) == 0 {
		return client.Config{}, errors.New("no node's address is known: set HIZO_ADDRS or --addrs to HOST:PORT of one or more nodes")
	}
	cfg := client.Config{Addrs: s.g.Addrs, Timeout: s.g.Timeout, UserAgent: "hizo/" + about.Version(), Sending: s.sending, Pipeline: s.pipeline}
	if s.g.Verbose {
		cfg.Logger = slog.New(slog.NewTextHandler(s.stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	ca, err := s.readCA()
	cfg.CA = ca
	return cfg, err
}

// readCA reads the cluster's CA certificate, which every server and every pipeline key is checked against.
func (s *session) readCA() ([]byte, error) {
	if s.g.CACert == "" {
		return nil, errors.New("the cluster's CA is not known: set HIZO_CACERT or --cacert to the file that `hizo cluster init` wrote")
	}
	ca, err := readFile(s.g.CACert, 1<<20)
	if err != nil {
		return nil, fmt.Errorf("read the cluster's CA: %w", err)
	}
	return ca, nil
}

// connect returns the client that uses the token file. It sends nothing yet.
func (s *session) connect() (*client.Client, error) {
	if s.client != nil {
		return s.client, nil
	}
	cfg, err := s.config()
	if err != nil {
		return nil, err
	}
	path, err := s.tokenPath()
	if err != nil {
		return nil, err
	}
	s.warnIfReadable(path)
	cfg.Token = client.TokenFile(path)
	cfg.Notice = s.noticeOnce(path + ".notice")
	s.client, err = client.New(cfg)
	return s.client, err
}

// noticeOnce returns a function that shows what the cluster has to tell the user. The file remembers what was shown last.
func (s *session) noticeOnce(path string) func(string) {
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
		s.note("notice: %s", text)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			s.note("this notice will come again: %v", err)
		}
	}
}

// tokenPath is where the token is kept.
func (s *session) tokenPath() (string, error) {
	if s.g.TokenFile != "" {
		return s.g.TokenFile, nil
	}
	dir, err := os.UserConfigDir()
	if onWindows {
		dir, err = os.UserCacheDir() // %LocalAppData%, because companies copy %AppData% to a server
	}
	if err != nil {
		return "", fmt.Errorf("no place for the token is known (%w): set HIZO_TOKEN_FILE", err)
	}
	return filepath.Join(dir, "hizo", "token"), nil
}

// warnIfReadable warns of a credential file that other users can read. It is no error, because mounted credentials
// often have such a mode. Windows has no modes.
func (s *session) warnIfReadable(path string) {
	if st, err := os.Stat(path); err == nil && !onWindows && st.Mode().IsRegular() && st.Mode().Perm()&0o077 != 0 {
		s.note("warning: others can read %s (mode %04o): chmod 600 it", path, st.Mode().Perm())
	}
}

// note prints a message for a person on standard error. Standard output holds results only.
func (s *session) note(format string, args ...any) {
	fmt.Fprintln(s.stderr, printable(fmt.Sprintf(format, args...)))
}

// interactive reports whether there is a person who can answer a question.
func (s *session) interactive() bool {
	return term.IsTerminal(int(s.stdin.Fd())) && term.IsTerminal(int(s.stderr.Fd()))
}
