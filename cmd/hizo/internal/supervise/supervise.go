// Package supervise runs a command and reacts when the secret values that the command uses change.
//
// When the bytes of a value change, Run first waits for a random delay (the splay), so that many
// jobs do not react at once. It then replaces the secret files and performs the configured
// reaction: nothing, a signal, a reload command, or a restart. A restart sends SIGTERM to the
// process group, and SIGKILL after the grace period. If the command exits on its own, it is not
// restarted, and Run returns its exit status.
//
// The old version of a secret counts as in use until the command has received all of the new
// values. A value in a file counts as received once the file is replaced and the signal is sent. A
// value in an environment variable counts as received once the command has restarted, or once a
// reload command has exited with 0. A reload command gets the new values in its environment.
//
// If the cluster denies the values, Run removes the secret files at once and cancels a pending
// reaction. The command keeps running, but it is not started again with the denied values.
package supervise

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/mask"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/cmd/internal/daemon"
)

// Job delivers values to a command and its secret files.
type Job interface {
	// Command updates the secret files and returns the command to run with the given values.
	Command(*values.Set) (child.Command, error)
	// Check returns an error if Command would fail with the given values. It changes no secret file.
	Check(*values.Set) error
	// Update replaces the secret files whose values have changed. If Set.Denied is not nil, it
	// removes the files instead.
	Update(*values.Set) error
	// Live reports whether a variable's value is delivered in a file, and so can change while the
	// command runs.
	Live(variable string) bool
}

// Config configures Run.
type Config struct {
	Job        Job
	Supervisor *child.Supervisor
	First      *values.Set        // initial values
	Updates    <-chan *values.Set // delivers new values; nil if changes are not watched
	InUse      func(versions map[string]uint32)
	OnChange   Reaction
	Splay      time.Duration  // maximum random delay before reacting to a change
	Stop       syscall.Signal // signal that asks the command to exit; 0 means SIGTERM
	Grace      time.Duration  // grace period before SIGKILL; also the timeout of a reload command
	Note       func(format string, args ...any)
	Output     *os.File // destination of a reload command's output
}

// supervision is the state of one Run. One goroutine owns it.
type supervision struct {
	Config
	child   *child.Child
	inUse   *values.Set // digests of the values that the command currently uses
	applied *values.Set // digests of the values that triggered the last reaction; not all may be in use yet
	pending *values.Set // newer values that have not been delivered to the command yet
	denied  error       // why the cluster denies the values; nil while it grants them

	unwritten *values.Set // newest values, if the files could not be updated to them
	retry     values.Backoff
	checked   *values.Set // values for which the command is being restarted
	postponed string      // why the restart is postponed; empty if it is not
	inFiles   bool        // whether the files already hold the pending values of a postponed restart

	splay     <-chan time.Time
	stopped   chan child.Status // receives the old child's exit status during a restart; nil otherwise
	ending    bool              // whether a termination signal arrived during a restart
	reloaded  chan error        // receives the result of the running reload command; nil if none is running
	reloading *values.Set       // digests of the values passed to the running reload command
}

// Run starts the command and returns the exit status of the last child. It returns an error if the
// command cannot be started.
func Run(ctx context.Context, cfg Config) (child.Status, error) {
	if cfg.Stop == 0 {
		cfg.Stop = syscall.SIGTERM
	}
	cfg.Supervisor.Sends = append(cfg.Supervisor.Sends, cfg.Stop, cfg.OnChange.Signal)
	if cfg.OnChange.Kind == Exec { // the reload command may send any signal
		cfg.Supervisor.Sends = append(cfg.Supervisor.Sends, syscall.SIGHUP, syscall.SIGINT)
	}
	s := &supervision{Config: cfg}
	s.First = nil // keep no copy of the values
	if err := s.start(cfg.First); err != nil {
		return child.Status{}, err
	}
	for {
		// During a restart, ignore the child's Done channel. The old child's exit is then reported
		// on s.stopped.
		done := s.child.Done()
		if s.stopped != nil {
			done = nil
		}
		select {
		case sig := <-s.Supervisor.Signals():
			switch sig {
			case syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT:
				s.ending = true
			}
			s.Supervisor.Forward(sig)
		case <-done:
			return s.child.Status(), nil
		case set, ok := <-s.Updates:
			if !ok {
				s.Updates = nil
				continue
			}
			s.changed(set)
		case <-s.retry.Due:
			s.changed(s.unwritten)
		case <-s.splay:
			s.splay = nil
			s.applyPending(ctx)
		case err := <-s.reloaded:
			s.afterReload(err)
		case status := <-s.stopped:
			s.stopped = nil
			// Do not restart the command if the user asked it to terminate. A SIGHUP counts as such
			// a request only if it actually killed the command, because many commands treat SIGHUP
			// as a request to reload.
			if s.ending || status.Signal == syscall.SIGHUP && s.Stop != syscall.SIGHUP {
				return status, nil
			}
			if s.denied != nil {
				return child.Status{}, fmt.Errorf("the command was not restarted: %w", s.denied)
			}
			if err := s.startAgain(); err != nil {
				return child.Status{}, err
			}
		}
	}
}

// start starts the command with these values.
func (s *supervision) start(set *values.Set) error {
	cmd, err := s.Job.Command(set)
	if err != nil {
		return err
	}
	daemon.Log.Flush() // print warnings before the command's output
	cmd.Last = s.OnChange.Kind != Restart
	c, err := s.Supervisor.Start(cmd)
	for _, f := range cmd.Files {
		f.Close()
	}
	if err != nil {
		return err
	}
	s.child, s.applied, s.pending = c, set.Digests(), nil
	s.recordUse(s.applied)
	return nil
}

// startAgain starts the command after it was stopped for a restart. It normally uses the newest
// values. If those arrived during the restart and the command cannot start with them, it uses the
// values that triggered the restart.
func (s *supervision) startAgain() error {
	newest, set := s.pending, s.pending
	if s.checked != nil && s.checked != newest && s.check(newest) != nil {
		set = s.checked
	}
	s.checked = nil
	if err := s.start(set); err != nil {
		return err
	}
	s.Note("hizo: the command was restarted with the new values")
	if set != newest {
		s.changed(newest)
	}
	return nil
}

// check returns an error if the command must not be restarted with these values. That includes the
// case that it would lose a variable only because the variable's source has failed.
func (s *supervision) check(set *values.Set) error {
	for _, name := range set.Unavailable {
		if s.applied.Has(name) {
			return fmt.Errorf("no value for %s", name)
		}
	}
	return s.Job.Check(set)
}

// recordUse records the digests of the values that the command now uses.
func (s *supervision) recordUse(set *values.Set) {
	s.inUse = set
	if s.InUse != nil {
		s.InUse(set.Versions())
	}
}

// changed is called when new values arrive. It schedules the configured reaction, such as a
// restart.
func (s *supervision) changed(set *values.Set) {
	if set.Denied != nil || s.denied != nil || s.unwritten != nil { // remove or restore the files without a delay
		s.updateFiles(set)
	}
	if s.denied = set.Denied; s.denied != nil {
		s.pending, s.checked, s.splay, s.postponed = nil, nil, nil, ""
		return
	}
	idle, digests := s.stopped == nil && s.reloaded == nil, set.Digests()
	if idle && len(digests.Changed(s.applied)) == 0 {
		// The values are unchanged, although their versions may be newer.
		if s.postponed != "" { // the files hold the values of the postponed restart
			s.updateFiles(set)
		}
		s.pending, s.splay, s.applied, s.postponed = nil, nil, digests, ""
		s.recordUse(s.merged(digests, func(string) bool { return false }))
		return
	}
	s.pending, s.inFiles = set, false
	if idle && s.splay == nil {
		s.startSplay()
	}
}

// updateFiles replaces or removes the secret files. If that fails, it schedules a retry and returns
// false.
func (s *supervision) updateFiles(set *values.Set) bool {
	err := s.Job.Update(set)
	if err == nil {
		s.unwritten = nil
		s.retry.Reset()
		return true
	}
	if s.unwritten = set; s.retry.Failed() {
		s.Note("hizo: cannot update the files with secrets (%v): retrying", err)
	}
	return false
}

// startSplay starts the timer for the random delay (the splay) before reacting to a change.
func (s *supervision) startSplay() {
	if s.Splay <= 0 {
		s.splay = time.After(0)
		return
	}
	s.splay = time.After(rand.N(s.Splay))
}

// applyPending performs the configured reaction, such as a restart, for the new values in
// s.pending.
func (s *supervision) applyPending(ctx context.Context) {
	set := s.pending
	if set == nil || s.unwritten != nil { // the retry of the files schedules the reaction again
		return
	}
	digests := set.Digests()
	names := strings.Join(digests.Changed(s.applied), ", ")
	if s.OnChange.Kind == Restart {
		if err := s.check(set); err != nil { // keep the running command, rather than have none
			// The delay has no limit, so the files must not keep revoked or outdated values. If this
			// update fails, it is retried together with the restart.
			var updateErr error
			if !s.inFiles {
				updateErr = s.Job.Update(set)
				s.inFiles = updateErr == nil
			}
			if s.splay = time.After(time.Second); s.postponed != err.Error() {
				s.Note("hizo: changed: %s: the command cannot be restarted yet (%v): retrying", names, err)
				if updateErr != nil {
					s.Note("hizo: cannot update the files with secrets (%v): retrying", updateErr)
				}
			}
			s.postponed = err.Error()
			return
		}
		s.checked, s.postponed = set, ""
		s.Note("hizo: changed: %s: the command is restarted", names)
		s.restart()
		return
	}
	s.pending = nil
	if !s.updateFiles(set) {
		return
	}
	if s.OnChange.Kind == Exec {
		s.Note("hizo: changed: %s: the reload command is run", names)
		s.applied = digests
		s.reload(ctx, set)
		return
	}
	var stale []string
	for _, name := range digests.Changed(s.applied) {
		if !s.Job.Live(name) {
			stale = append(stale, name)
		}
	}
	if s.OnChange.Kind == Signal {
		s.Note("hizo: changed: %s: the command gets %s", names, signalName(s.OnChange.Signal))
		s.child.Signal(s.OnChange.Signal)
	} else if len(stale) == 0 {
		s.Note("hizo: changed: %s", names)
	}
	if len(stale) > 0 {
		s.Note("hizo: changed: %s: variables of a running command stay as they are, so it still counts as using "+
			"the old values (use --on-change restart or --secret-file; if it reads only a --template, --no-pipeline)",
			strings.Join(stale, ", "))
	}
	s.applied = digests
	s.recordUse(s.merged(digests, s.Job.Live))
}

// restart stops the child in the background. Run starts the next child once this child has exited.
func (s *supervision) restart() {
	select {
	case <-s.child.Done(): // the command has just exited on its own
		return
	default:
	}
	s.stopped, s.ending = make(chan child.Status, 1), false
	go func(c *child.Child, out chan<- child.Status) { out <- c.Stop(s.Stop, s.Grace) }(s.child, s.stopped)
}

// merged returns the digests of the values that the running command uses after an update to `set`.
// A variable gets its new digest from `set` if `live` returns true for the variable, or if its
// value is unchanged. All other variables keep their old digests, because the command still has
// their old values.
func (s *supervision) merged(set *values.Set, live func(string) bool) *values.Set {
	out := &values.Set{}
	for _, v := range set.Values {
		old, had := s.inUse.Get(v.Name)
		if live(v.Name) || had && old.Bytes.Equal(v.Bytes) {
			out.Values = append(out.Values, v)
		} else if had {
			out.Values = append(out.Values, old)
		}
	}
	// a removed variable still counts as in use if the running command has its old value
	for _, old := range s.inUse.Values {
		if !set.Has(old.Name) && !live(old.Name) {
			out.Values = append(out.Values, old)
		}
	}
	return out
}

// reload runs the reload command with the environment that a restarted command would get.
func (s *supervision) reload(ctx context.Context, set *values.Set) {
	cmd, err := s.Job.Command(set)
	if err != nil {
		s.Note("hizo: the reload command can't be run: %v", err)
		return
	}
	for _, f := range cmd.Files {
		f.Close() // these files are not needed, because no new child is started
	}
	s.reloaded, s.reloading = make(chan error, 1), set.Digests()
	run, cancel := context.WithTimeout(ctx, s.Grace)
	hook := exec.CommandContext(run, "/bin/sh", "-c", s.OnChange.Command)
	hook.Env = append(cmd.Env, "HIZO_CHILD_PID="+strconv.Itoa(s.child.Pid()))
	cancelAsGroup(hook)
	hook.WaitDelay = time.Second
	var masker *mask.Masker
	if s.Output != nil {
		hook.Stdout, hook.Stderr = s.Output, s.Output
		if cmd.Masks != nil {
			masker = cmd.Masks.Masker(s.Output)
			hook.Stdout, hook.Stderr = masker, masker
		}
	}
	go func(ended chan<- error) {
		defer cancel()
		err := child.Run(hook)
		if masker != nil {
			_ = masker.Close()
		}
		ended <- err
	}(s.reloaded)
}

// afterReload handles the result of a reload command.
func (s *supervision) afterReload(err error) {
	set := s.reloading
	s.reloaded, s.reloading = nil, nil
	if err != nil {
		s.Note("hizo: the reload command failed (%v): the old values count as in use until it succeeds after the next change", err)
	} else {
		s.recordUse(set)
	}
	if next := s.pending; next != nil {
		s.pending = nil
		s.changed(next)
	}
}
