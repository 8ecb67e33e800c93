package run

import (
	"context"
	"crypto/rand"
	"os"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/runsocket"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// SocketCmd is a hidden command that serves the socket of a `hizo run` that has replaced itself
// with its command.
type SocketCmd struct{}

// Run runs the command.
func (*SocketCmd) Run(s *cli.Session) error { return runsocket.RunHelper(s) }

// usesSocket reports whether this run serves a socket, or uses that of an enclosing run.
func (c *Cmd) usesSocket() bool { return !c.NoSocket && !c.Untrusted && !cli.OnWindows }

// jobSocket is the socket of a run. A failure to serve it is a warning, because most commands do
// not need it.
type jobSocket struct {
	cmd     *Cmd
	session *cli.Session
	job     *runJob
	socket  *runsocket.Socket // nil if this run serves none
	outer   string            // the enclosing run's socket, if socket only forwards to it
	stop    func()            // stops the server in this process; nil if there is none
}

// openSocket creates the run's socket. If the command is expected to replace this process, it also
// starts the helper process, which gets ready while the values are fetched.
func (c *Cmd) openSocket(s *cli.Session, job *runJob, source *values.Cluster) *jobSocket {
	k := &jobSocket{cmd: c, session: s, job: job}
	if s.Flags.Context != "" { // otherwise, commands would use the login of the default context
		job.inherit("HIZO_CONTEXT", s.Flags.Context)
	}
	if c.hasLogin(s) {
		job.inherit(cli.NoSavedLoginVariable, rand.Text())
		job.inherit(runsocket.Variable, "") // an inherited agent has another identity
		job.inherit(runsocket.OverridesVariable, "")
	} else {
		job.inherit(cli.NoSavedLoginVariable, os.Getenv(cli.NoSavedLoginVariable))
	}
	switch {
	case !c.usesSocket():
		k.fail(nil)
	case source.Client() == nil:
		switch path := runsocket.Enclosing(); {
		case path == "":
		case !c.hasLogin(s) && (source.Outer != nil || !job.pristine):
			k.join(path)
		default:
			k.fail(nil)
		}
	default:
		job.inherit(runsocket.OverridesVariable, "")
		var err error
		if k.socket, err = runsocket.Listen(); err == nil {
			err = k.describeCluster()
		}
		if err == nil && !job.losesValuesOnExit() && !job.wants.Consumer {
			err = k.socket.StartHelper()
		}
		if err != nil {
			k.fail(err)
		}
	}
	return k
}

// join gives the command the socket of the enclosing run. With --mask or --scan, the command gets a
// socket that forwards to it, so that this run sees the values.
func (k *jobSocket) join(path string) {
	k.job.inherit(runsocket.Variable, path)
	k.job.inherit(runsocket.OverridesVariable, k.job.overrides())
	cluster, running := runsocket.EnclosingCluster()
	if !running || k.job.tracker == nil {
		return
	}
	var err error
	if k.socket, err = runsocket.Listen(); err == nil {
		k.outer, err = path, k.socket.Describe(cluster)
	}
	if err != nil {
		k.fail(err)
	}
}

// fail continues without a socket, and reports err unless it is nil.
func (k *jobSocket) fail(err error) {
	if err != nil {
		k.session.Note("warning: the command gets no socket, so hizo.get() will fail (%v): pass --no-socket to accept that", err)
	}
	k.close()
	k.job.inherit(cli.NoSavedLoginVariable, rand.Text())
	if runsocket.Enclosing() != "" { // that run may have another identity
		k.job.inherit(runsocket.Variable, "")
		k.job.inherit(runsocket.OverridesVariable, "")
	}
}

func (k *jobSocket) scope() runsocket.Scope {
	job := k.job
	// With --keep-identity, the command has all of the workload's access anyway.
	whole := job.wants.Pipeline || k.session.Pipeline != "" && !k.cmd.NoPipeline || k.cmd.KeepIdentity
	scope := runsocket.Scope{Job: job.wants, Pipeline: whole}
	for _, w := range job.wants.Wants {
		if !job.vars.has(w.Name) {
			scope.Hidden = append(scope.Hidden, w.Name)
		}
	}
	for _, v := range job.vars {
		if v.want == nil || v.as != asVariable {
			scope.Hidden = append(scope.Hidden, v.name)
		}
	}
	return scope
}

// handOver sends the run's login to the helper process, which then serves the socket.
func (k *jobSocket) handOver() {
	if k.socket == nil {
		return
	}
	login, err := k.cmd.Share(k.session)
	if err == nil {
		err = k.socket.HandOver(k.scope(), login, k.cmd.Private())
	}
	if err != nil {
		k.fail(err)
		return
	}
	k.job.inherit(runsocket.Variable, k.socket.Path)
}

// serve serves the socket in this process, until close is called.
func (k *jobSocket) serve() {
	if k.socket == nil {
		return
	}
	if k.outer != "" {
		k.start(func(ctx context.Context) { runsocket.Forward(ctx, k.socket, k.outer, k.job.tracker.observer()) })
		return
	}
	k.socket.StopHelper()
	cluster, keep := k.session.Client, k.cmd.KeepQuietly
	if !k.cmd.Private() {
		login, err := k.cmd.Share(k.session)
		if err == nil {
			cluster, keep, err = login.Connect(k.session)
		}
		if err != nil {
			k.fail(err)
			return
		}
	}
	server := &runsocket.Server{Scope: k.scope(), Observer: k.job.tracker.observer()}
	k.job.server = server
	k.start(func(ctx context.Context) { server.Serve(ctx, k.socket, cluster, keep) })
}

// start calls serve in the background, and gives the command the socket's path.
func (k *jobSocket) start(serve func(context.Context)) {
	ctx, cancel := context.WithCancel(k.session.Ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		serve(ctx)
	}()
	k.stop = func() {
		cancel()
		<-done
	}
	k.job.inherit(runsocket.Variable, k.socket.Path)
}

func (k *jobSocket) close() {
	if k.stop != nil {
		k.stop()
	}
	if k.socket != nil {
		k.socket.Remove()
	}
	k.socket, k.stop = nil, nil
}

// inherit sets a variable that the command gets even with --pristine, unless the job sets it. An
// empty value removes an inherited variable.
func (j *runJob) inherit(key, value string) {
	if j.vars.has(key) {
		value = ""
	}
	j.inherited, j.added = values.Setenv(j.inherited, key, ""), values.Setenv(j.added, key, value)
}
