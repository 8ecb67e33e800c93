package run

import (
	"context"
	"slices"
	"strings"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/runsocket"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// SocketCmd is a hidden command that serves the socket of a `hizo run` that has replaced itself
// with its command.
type SocketCmd struct{}

// Run runs the command.
func (*SocketCmd) Run(s *cli.Session) error { return runsocket.RunHelper(s) }

// noSocketVariable tells the Python package and nested runs that they are in a run without a socket.
// They then do not use the default token file, which may belong to another identity.
const noSocketVariable = "HIZO_NO_SOCKET"

// usesSocket reports whether this run serves a socket, or uses that of an enclosing run.
func (c *Cmd) usesSocket() bool { return !c.NoSocket && !c.Untrusted && !cli.OnWindows }

// jobSocket is the socket of a run. A failure to serve it is a warning, because most commands do
// not need it.
type jobSocket struct {
	cmd     *Cmd
	session *cli.Session
	job     *runJob
	socket  *runsocket.Socket // nil if this run serves none
	stop    func()            // stops the server in this process; nil if there is none
}

// openSocket creates the run's socket. If the command is expected to replace this process, it also
// starts the helper process, which gets ready while the values are fetched.
func (c *Cmd) openSocket(s *cli.Session, job *runJob, source *values.Cluster) *jobSocket {
	k := &jobSocket{cmd: c, session: s, job: job}
	switch {
	case !c.usesSocket():
		k.fail(nil)
	case source.Client() == nil:
		if path := runsocket.Enclosing(); path != "" && (source.Outer != nil || !job.pristine) {
			job.inherit(runsocket.Variable, path)
			job.inherit(overridesVariable, job.overrides())
		}
	default:
		job.inherit(overridesVariable, "")
		var err error
		if k.socket, err = runsocket.Listen(); err == nil {
			err = k.describeCluster()
		}
		if err == nil && !c.Mask && !job.wants.Consumer && !job.hasFiles() {
			err = k.socket.StartHelper()
		}
		if err != nil {
			k.fail(err)
		}
	}
	return k
}

// fail continues without a socket, and reports err unless it is nil.
func (k *jobSocket) fail(err error) {
	if err != nil {
		k.session.Note("warning: the command gets no socket, so hizo.get() will fail (%v): pass --no-socket to accept that", err)
	}
	k.close()
	if !k.job.pristine {
		k.job.inherit(noSocketVariable, "1")
	}
	if runsocket.Enclosing() != "" { // that run may have another identity
		k.job.inherit(runsocket.Variable, "")
		k.job.inherit(overridesVariable, "")
	}
}

func (k *jobSocket) scope() runsocket.Scope {
	job := k.job
	// With --keep-identity, the command has all of the workload's access anyway.
	whole := job.wants.Pipeline || k.session.Pipeline != "" && !k.cmd.NoPipeline || k.cmd.KeepIdentity
	scope := runsocket.Scope{Job: job.wants, Pipeline: whole}
	for _, w := range job.wants.Wants {
		if !slices.ContainsFunc(job.vars, func(v variable) bool { return v.name == w.Name }) {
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
	ctx, cancel := context.WithCancel(k.session.Ctx)
	server, done := &runsocket.Server{Scope: k.scope()}, make(chan struct{})
	go func() {
		defer close(done)
		server.Serve(ctx, k.socket, cluster, keep)
	}()
	k.stop = func() {
		cancel()
		<-done
	}
	k.job.server = server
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
	j.inherited = slices.DeleteFunc(slices.Clone(j.inherited), func(entry string) bool {
		return strings.HasPrefix(entry, key+"=")
	})
	if value != "" && !slices.ContainsFunc(j.vars, func(v variable) bool { return v.name == key }) {
		j.added = append(j.added, key+"="+value)
	}
}
