// Package dev implements `hizod dev`, which runs a whole development cluster on this machine.
package dev

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/hizo/hizo/cmd/internal/daemon"
)

// Cmd is the command `hizod dev`. It runs a development cluster on this machine.
//
// Each node is a `hizod server` process with its own data, keys and ports. The unseal shares, the
// key holders' keys and the first user's password are all stored in one directory. That is
// insecure, so the cluster is permanently marked as a development cluster.
//
// The nodes never outlive this process: the kernel kills them when its main thread exits
// (Pdeathsig).
type Cmd struct {
	Nodes int    `help:"Number of nodes, 1 to 9 (default: 3, or as many as the cluster in --dir has)."`
	Dir   string `default:"hizo-dev" type:"path" help:"Data directory of the cluster. An existing cluster in it is restarted."`
	HSM   string `name:"hsm" enum:"auto,softhsm,tpm,software" default:"auto" help:"Where each node keeps its keys: softhsm (a SoftHSM2 token), tpm (a software TPM, swtpm), software (a file), or auto (softhsm if it is installed)."`
	Exec  string `placeholder:"CMD" help:"Run CMD in a shell that can use the cluster, then stop the cluster and exit with the exit code of CMD."`
	JSON  bool   `kong:"-"` // the global --json flag
}

const maxNodes = 9

// These timeouts are generous, because the machine may be busy.
const (
	setupTimeout = 2 * time.Minute  // timeout for initializing the cluster, joining nodes and distributing shares
	stopTimeout  = 10 * time.Second // grace period between SIGTERM and SIGKILL
)

// interruption is the error for a signal that stopped `hizod dev`. Without --exec, a signal is the
// normal way to stop.
type interruption struct{ signal syscall.Signal }

func (i interruption) Error() string { return "terminated by " + unix.SignalName(i.signal) }

// exitCode is an error that carries the exit code of the --exec command and has no message to
// print.
type exitCode int

func (exitCode) Error() string   { return "" }
func (c exitCode) ExitCode() int { return int(c) }

// Run starts the cluster and keeps it running until a signal arrives or the --exec command exits.
func (d *Cmd) Run() error {
	// Keep this OS thread alive for the whole program. The nodes are started with Pdeathsig, which
	// kills them as soon as the thread that started them exits.
	runtime.LockOSThread()
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	daemon.CaptureOutput()
	daemon.Log.JSON.Store(d.JSON)
	out := newReporter(os.Stderr)
	out.to = daemon.Log
	if d.JSON {
		out.json = slog.New(slog.NewJSONHandler(daemon.Log, nil))
	}
	// In an interactive terminal, SIGHUP means that the window was closed, so stop the cluster.
	// Under nohup or without a terminal, SIGHUP is assumed to be accidental.
	interactive := !signal.Ignored(syscall.SIGHUP) && hasTerminal()
	daemon.HandleSignals(func() {
		if interactive {
			cancel(interruption{syscall.SIGHUP})
		} else {
			out.step("SIGHUP: the cluster keeps running")
		}
	})
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	defer signal.Stop(signals)
	go func() {
		select {
		case s := <-signals:
			signal.Stop(signals) // a second signal ends this process and the nodes immediately
			if sig, ok := s.(syscall.Signal); ok {
				cancel(interruption{sig})
			}
		case <-ctx.Done():
		}
	}()
	err := d.run(ctx, out)
	cause, ok := errors.AsType[interruption](context.Cause(ctx))
	if !ok {
		return err
	}
	if d.Exec == "" && err == nil {
		return nil
	}
	return exitCode(128 + int(cause.signal))
}

// run returns nil if the cluster became ready and then stopped normally, after a signal or after
// the --exec command exited.
func (d *Cmd) run(ctx context.Context, out *reporter) error {
	dir, err := openDir(d, out)
	if err != nil {
		return err
	}
	defer dir.Close()
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	cluster := &localCluster{dir: dir, out: out}
	for i, m := range dir.plan.Nodes {
		node := &process{member: m, dir: dir.node(i), exe: exe, out: out}
		if node.config, err = writeConfig(dir, i); err != nil {
			return err
		}
		cluster.nodes = append(cluster.nodes, node)
	}
	defer func() {
		// Delete the env files before stopping the cluster, because scripts assume that the cluster
		// is ready while these files exist.
		if err := errors.Join(removeFile(dir.path("env")), removeFile(dir.path("env.ps1")),
			cluster.stop()); err != nil {
			out.warn("%v", err)
		}
		if ctx.Err() != nil {
			out.step("all nodes have stopped")
		}
	}()
	if err := cluster.start(ctx); err != nil {
		return err
	}
	balancing, stop := context.WithCancel(ctx)
	defer stop()
	if err := dir.plan.startLoadBalancer(balancing); err != nil {
		return err
	}
	if err := cluster.bringUp(ctx); err != nil {
		return err
	}
	var link string
	if d.Exec == "" {
		link = cluster.webLink(ctx)
	}
	env, err := cluster.writeEnv()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel(nil)
	background.Go(func() { cluster.renewToken(ctx) })
	background.Go(func() { cluster.watch(ctx, cancel, d.Exec == "") })
	if d.Exec != "" {
		out.line("", "ready; running the command")
		daemon.Log.Flush() // print the progress before the command's output
		return runCommand(ctx, d.Exec, env)
	}
	out.ready(cluster, dir, link)
	<-ctx.Done()
	if err := context.Cause(ctx); !isInterruption(err) {
		return err
	}
	return nil
}

// hasTerminal reports whether this process has a controlling terminal.
func hasTerminal() bool {
	tty, err := os.Open("/dev/tty")
	return err == nil && tty.Close() == nil
}

func isInterruption(err error) bool {
	_, ok := errors.AsType[interruption](err)
	return ok
}

// reporter prints progress on standard error. Standard output is reserved for the --exec command.
type reporter struct {
	mu    sync.Mutex
	to    io.Writer
	start time.Time
	color bool
	json  *slog.Logger // if not nil, progress goes to this logger instead of being printed as text
}

func newReporter(file *os.File) *reporter {
	color := os.Getenv("NO_COLOR") == "" && term.IsTerminal(int(file.Fd()))
	return &reporter{to: file, start: time.Now(), color: color}
}

// line prints one line of progress with the elapsed time. The mark argument is an ANSI color escape
// sequence.
func (r *reporter) line(mark, format string, args ...any) {
	if r.json != nil {
		r.json.Info(fmt.Sprintf(format, args...))
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	text := fmt.Sprintf(format, args...)
	if r.color && mark != "" {
		text = mark + text + "\x1b[0m"
	}
	fmt.Fprintf(r.to, "%6.1fs  %s\n", time.Since(r.start).Seconds(), text)
}

func (r *reporter) step(format string, args ...any) { r.line("", format, args...) }

func (r *reporter) warn(format string, args ...any) {
	if r.json != nil {
		r.json.Warn(fmt.Sprintf(format, args...))
		return
	}
	r.line("\x1b[33m", "WARNING: "+format, args...)
}

// ready prints the list of nodes and the next steps for the user.
func (r *reporter) ready(c *localCluster, dir *clusterDir, link string) {
	if r.json != nil {
		var nodes []map[string]any
		for _, n := range c.nodes {
			nodes = append(nodes, map[string]any{"node": n.Name, "clients": n.Clients, "peers": n.Peers, "pid": n.pid()})
		}
		// The login link for the web UI is omitted, because it is a credential and must not end up
		// in collected logs.
		r.json.Info("the cluster is ready", "env_file", dir.path("env"), "nodes", nodes)
		return
	}
	var b strings.Builder
	fmt.Fprintf(&b, "\nThe cluster is ready. All its keys are in %s, so use it only for trying things out.\n\n",
		dir.shown)
	for _, n := range c.nodes {
		fmt.Fprintf(&b, "  %s   clients %s   peers %s   process %-7d log %s\n",
			n.Name, n.Clients, n.Peers, n.pid(), filepath.Join(dir.shown, "nodes", n.number(), "log"))
	}
	fmt.Fprintf(&b, "\nIn another terminal:\n\n  . %s\n  hizo whoami\n  hizo secret import ml/app .env\n",
		shellWord(filepath.Join(dir.shown, "env")))
	fmt.Fprintf(&b, "\nIn a browser (the link logs in once; later, use %s and the password in %s):\n\n  %s\n",
		adminUser, filepath.Join(dir.shown, "admin.password"), link)
	fmt.Fprintf(&b, "\nClients of Vault find their variables in %s.\n", filepath.Join(dir.shown, "vault.env"))
	fmt.Fprintf(&b, "\nCtrl-C stops the cluster. The same command starts it again with its data.\n")
	r.mu.Lock()
	defer r.mu.Unlock()
	_, _ = io.WriteString(r.to, b.String()) // the error is ignored, because there is nowhere else to report it
}

func (n *process) number() string { return strconv.Itoa(n.Number) }
