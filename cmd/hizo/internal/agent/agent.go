// Package agent supplies secrets to the jobs on a host. The agent renders files from templates,
// runs a command with the secrets in its environment, and serves the secrets on a Unix socket. It
// tells the cluster which secret versions are in use, so that a rotation does not retire them. If
// the pipeline allows offline use, an encrypted disk cache lets the agent start while the cluster
// is unreachable.
//
// Failure model:
//   - When the agent exits, its files remain. Its consumer registration in the cluster is removed
//     or goes stale.
//   - A failed write or reload of a file is retried with backoff. At startup it is fatal, unless
//     the disk is full and the agent has something to serve. The command then waits for the files.
//   - If the source of one variable fails, such as a database, the others are still updated.
//   - After a crash, each file has either its old or its new content.
//   - While the cluster is unreachable, the agent keeps using the last fetched values. The socket
//     and the cache serve them only up to the pipeline's time limit for offline use.
//   - Secrets that are fetched on demand are served only while the cluster is reachable.
//   - If the cluster denies the values, the agent stops serving them and removes its files and its
//     cache. It resumes when the cluster grants them again. A running command keeps what it has.
package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cmd/hizo/internal/broker"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Agent delivers secrets to the files, the command and the sockets that its Config names.
type Agent struct {
	environ []string // environment that commands inherit
	cfg     *Config
	source  values.Source
	cluster *client.Client
	// ID under which the agent registers with the cluster as a consumer of secrets
	id    string
	log   *slog.Logger
	cache *cache // nil if nothing is cached on disk

	files   []*file
	reloads reloads
	retry   values.Backoff // for files and reloads that have failed
	socket  *socket
	updates chan *values.Set // carries new secret values to the supervised command
	// used receives the secret versions that the command currently uses. It buffers only the latest
	// map.
	used chan map[string]uint32

	listeners *listeningSource
	servers   []*http.Server
	// tracks the processes that request secrets on demand; nil if on-demand access is not
	// configured
	processes *processes

	mu sync.Mutex
	// inUse holds the secret versions in use, keyed first by recipient and then by secret name. A
	// recipient is something that the agent delivers values to: a file, the command, the socket, or
	// the processes that request secrets on demand.
	inUse map[string]map[string]uint32
	acks  *values.Acknowledger
}

// Options holds the configuration and the dependencies of an Agent.
type Options struct {
	Config  *Config
	Source  values.Source
	Cluster *client.Client // used for the Vault-compatible API and for secrets fetched on demand
	Broker  *broker.Broker // credential proxy for the listeners in Config.Connect
	ID      string         // ID under which Source registers with the cluster as a consumer of secrets
	CA      []byte         // the cluster's CA certificate; a cache written for another CA cannot be read
	Log     *slog.Logger
	// Environ is the environment that commands inherit. If Environ is nil, commands get the agent's
	// own environment with the credentials removed.
	Environ []string
}

// firstRetry is the delay before a failed write or reload is first retried. Tests change it.
var firstRetry = time.Second

// New creates an agent and opens its cache. It does not contact the cluster.
func New(opts Options) (*Agent, error) {
	if opts.Environ == nil {
		opts.Environ = values.WithoutCredentials(os.Environ(), false)
	}
	a := &Agent{
		environ: opts.Environ, cluster: opts.Cluster, id: opts.ID,
		cfg: opts.Config, log: opts.Log,
		used: make(chan map[string]uint32, 1), inUse: map[string]map[string]uint32{},
	}
	a.retry.First = firstRetry
	a.listeners = &listeningSource{
		Source: opts.Source, cluster: opts.Cluster, broker: opts.Broker, log: opts.Log, pending: opts.Config.Connect,
	}
	a.source = a.listeners
	for _, f := range opts.Config.Files {
		a.files = append(a.files, &file{FileConfig: f, environ: opts.Environ})
	}
	if opts.Config.Cache != nil {
		job, err := opts.Config.Job()
		if err != nil {
			return nil, err
		}
		if a.cache, err = openCache(*opts.Config.Cache, job, opts.CA); err != nil {
			return nil, err
		}
	}
	return a, nil
}

// Run keeps the files, the socket and the command up to date until ctx is done or the command
// exits. It returns the exit code of the command.
func (a *Agent) Run(ctx context.Context) (int, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer a.reloads.wait()
	var caching sync.WaitGroup
	defer caching.Wait()
	defer cancel()
	set, until, err := a.fetchInitial(ctx)
	if err != nil {
		return 0, FailStartup(ctx, a.cfg, a.log, err)
	}
	cached := !until.IsZero()
	if len(a.cfg.OnDemand()) > 0 {
		a.processes = newProcesses(watchSecrets(ctx, a.cluster, a.cfg.Execution, a.log))
		a.source = confirmingSource{a.source, a.processes}
	}
	closeServers := sync.OnceFunc(a.closeServers)
	defer closeServers()
	if err := a.listen(); err != nil {
		return 0, err
	}
	// Before delivering any value, tell the cluster which secret versions this agent uses. If the
	// cluster is unreachable, the report is retried later.
	said := set.Versions()
	if cached || a.source.Uses(ctx, said) != nil {
		said = nil
	} else if a.source.Outdated() {
		if set, until, err = a.fetchInitial(ctx); err != nil {
			closeServers()
			return 0, FailStartup(ctx, a.cfg, a.log, err)
		}
		cached = !until.IsZero()
	}
	a.acks = values.NewAcknowledger(ctx, a.source, said, a.note)
	a.updateSocket(set, until)
	a.listeners.running = true
	toCache := make(chan *values.Set, 1)
	caching.Go(func() { a.keepCache(ctx, toCache) })
	// Follow changes before writing any file, so that a write that hangs does not delay a denial.
	news := a.serve(values.Follow(ctx, a.source, cached, a.note), toCache)
	if err = a.update(set); err != nil && !a.canWaitForFiles(set) {
		return 0, err
	}
	a.retryAfter(err)
	if a.processes != nil {
		go a.processes.reportVersions(ctx, func(versions map[string]uint32) { a.recordUse("processes", versions) })
		go a.processes.sendNotes(ctx, a.id)
	}
	if a.cfg.Command != nil {
		if missing := a.cfg.Command.usedValues(set).Unavailable; len(missing) > 0 {
			a.log.Warn("the command waits for a lease or an upstream", slog.Any("variables", missing))
		}
	}
	return a.follow(ctx, set, news)
}

// FailStartup handles an error of the agent's login or of its initial fetch, and returns that
// error. If it is a denial, FailStartup first removes the files and the cache of an earlier run,
// and serves the denial on the socket for a few seconds.
func FailStartup(ctx context.Context, cfg *Config, log *slog.Logger, err error) error {
	if !values.IsDenial(err) {
		return err
	}
	denied := &values.Set{Denied: err}
	for _, f := range cfg.Files {
		_, failed := (&file{FileConfig: f}).update(denied)
		err = errors.Join(err, failed)
	}
	if cfg.Cache != nil {
		err = errors.Join(err, (&cache{CacheConfig: *cfg.Cache}).drop())
	}
	if cfg.Socket != nil {
		serveDenial(ctx, *cfg.Socket, log)
	}
	return err
}

// canWaitForFiles reports whether the agent should start although some files were not written. Each
// of them must be waiting for a lease, an upstream or disk space. An agent that serves nothing and
// only runs a command does not wait for disk space, like `hizo run`.
func (a *Agent) canWaitForFiles(set *values.Set) bool {
	serves := a.socket != nil || len(a.servers) > 0 || len(a.cfg.Connect) > 0 || a.cfg.Command == nil
	return !slices.ContainsFunc(a.files, func(f *file) bool {
		return f.failure != nil && !slices.ContainsFunc(set.Unavailable, f.template.Uses) &&
			(!serves || !isDiskFull(f.failure))
	})
}

// follow is the agent's main loop. It delivers each new set of values that arrives on `news`; `set`
// holds the values that were already delivered. The loop never waits for another process, so that
// the agent reacts immediately if the cluster denies access.
func (a *Agent) follow(ctx context.Context, set *values.Set, news <-chan *values.Set) (int, error) {
	var ended chan result // nil until the command has started
	initial := true       // whether set still holds the initial values, whose reloads must succeed
	for starting := true; ; {
		a.startReload(ctx)
		if starting && len(news) == 0 && a.reloads.running == nil && set.Denied == nil && !a.commandMustWait(set) {
			starting, ended = false, a.startCommand(ctx, set)
		}
		select {
		case <-ctx.Done():
			if ended == nil {
				return 0, nil
			}
			r := <-ended
			return r.code, r.err
		case r := <-ended:
			return r.code, r.err
		case next := <-news:
			if next == nil {
				news = nil
				continue
			}
			set, initial = next, false
			a.retry.Reset()
			a.retryAfter(a.update(set))
			if a.updates != nil {
				values.Replace(a.updates, a.cfg.Command.usedValues(set))
			}
		case <-a.retry.Due:
			a.retryAfter(a.updateFiles(set))
		case err := <-a.reloads.result:
			if err = a.finishReload(err); err != nil && starting && initial && ctx.Err() == nil {
				return 0, err
			}
			a.retryAfter(err)
		case versions := <-a.used:
			a.recordUse("command", versions)
		}
	}
}

func (a *Agent) logFailure(err error) {
	if err != nil {
		a.log.Error("some outputs could not be updated", slog.Any("error", err))
	}
}

// retryAfter logs err and schedules another update of the files. If err is nil, it schedules
// nothing.
func (a *Agent) retryAfter(err error) {
	if a.logFailure(err); err != nil {
		a.retry.Failed()
	}
}

// listen starts the configured servers and adds their addresses to the command's environment.
func (a *Agent) listen() (err error) {
	if a.cfg.VaultAPI != nil {
		server, err := a.cfg.VaultAPI.listen(a.cluster, a.cfg.Execution, a.log)
		if err != nil {
			return err
		}
		a.servers = append(a.servers, server)
	}
	if a.cfg.AWS != nil {
		server, environ, err := a.cfg.AWS.listen(a.processes.secrets, a.log)
		if err != nil {
			return err
		}
		a.servers = append(a.servers, server)
		for key, value := range environ {
			a.environ = values.Setenv(a.environ, key, value)
		}
	}
	if a.cfg.Socket != nil {
		a.environ = values.Setenv(a.environ, "HIZO_AGENT", a.cfg.Socket.Path)
		a.socket, err = listen(*a.cfg.Socket, a.processes, a.log)
	}
	return err
}

func (a *Agent) closeServers() {
	for _, server := range a.servers {
		_ = server.Close()
	}
	if a.socket != nil {
		a.socket.close()
	}
}

// fetchInitial returns the initial values. They come from the cluster or, while it is unreachable,
// from the cache. Cached values are valid until the returned time.
func (a *Agent) fetchInitial(ctx context.Context) (*values.Set, time.Time, error) {
	for pause := time.Second; ; pause = min(2*pause, time.Minute) {
		set, err := a.source.Fetch(ctx)
		if err == nil {
			a.logFailure(a.updateCache(set))
			return set, time.Time{}, nil
		}
		if values.IsDenial(err) {
			return nil, time.Time{}, err
		}
		cached, until, cerr := a.loadCache(err)
		if ctx.Err() != nil || !client.IsOutage(err) {
			return nil, time.Time{}, err
		}
		problem := "the cluster is unreachable"
		if values.IsSourceOutage(err) {
			problem = "a lease or an upstream is unavailable"
		}
		if cerr == nil {
			a.log.Warn(problem+": starting with cached values", slog.Any("error", err), slog.Time("until", until))
			return cached, until, nil
		}
		if a.cache != nil {
			a.log.Warn(problem, slog.Any("error", err), slog.Any("cache", cerr))
		} else {
			a.log.Warn(problem, slog.Any("error", err))
		}
		if !values.Sleep(ctx, pause) {
			return nil, time.Time{}, context.Cause(ctx)
		}
	}
}

// serve delivers each set of values to the socket, and then forwards it on toCache and on the
// returned channel. It does not use the disk, so a write that hangs delays only its own receiver.
func (a *Agent) serve(news <-chan *values.Set, toCache chan *values.Set) <-chan *values.Set {
	served := make(chan *values.Set, 1)
	go func() {
		defer close(served)
		for set := range news {
			a.updateSocket(set, time.Time{})
			values.Replace(toCache, set)
			values.Replace(served, set)
		}
	}()
	return served
}

// updateSocket delivers values to the socket. The `until` argument is the expiry time of cached
// values, or zero for freshly fetched values.
func (a *Agent) updateSocket(set *values.Set, until time.Time) {
	if a.socket != nil {
		if until.IsZero() && set.Offline > 0 {
			until = time.Now().Add(set.Offline)
		}
		a.socket.update(set, until)
	}
}

// update delivers new values to the files, and records that the socket serves them.
func (a *Agent) update(set *values.Set) error {
	err := a.updateFiles(set)
	if a.socket != nil {
		a.recordUse("socket", a.socketValues(set).Versions())
	}
	return err
}

// updateFiles writes or removes the configured files. It does not notify the programs that read
// them (see startReload).
func (a *Agent) updateFiles(set *values.Set) error {
	var errs []error
	for _, f := range a.files {
		first := f.written == nil
		changed, err := f.update(set)
		if f.failure = err; err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", f.Path, err))
			continue
		}
		if changed {
			a.log.Info("written", slog.String("file", f.Path))
		}
		if changed && f.unresolved {
			a.log.Warn("the file contains an unresolved reference: in a template, pass it to the function secret",
				slog.String("file", f.Path))
		}
		// Record the new versions as in use only if no reload is pending. Until a reload has
		// succeeded, the program that reads the file still uses the old values.
		if first || f.removed || !f.reloadDue && a.reloads.running != f {
			a.recordUse("file "+f.Path, f.written.Versions())
		}
	}
	return errors.Join(errs...)
}

// socketValues returns the values that at least one user is allowed to read from the socket.
func (a *Agent) socketValues(set *values.Set) *values.Set {
	return set.Only(func(variable string) bool {
		return slices.ContainsFunc(a.cfg.Socket.Allow, func(allow AllowConfig) bool {
			return selects(allow.Variables, variable)
		})
	})
}

// recordUse records which versions a file, the command or the socket currently uses.
func (a *Agent) recordUse(by string, versions map[string]uint32) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if before, ok := a.inUse[by]; ok && maps.Equal(before, versions) {
		return
	}
	a.inUse[by] = versions
	a.acks.Uses(a.oldestVersions())
}

// oldestVersions returns the oldest version in use of each secret. The caller must hold a.mu.
func (a *Agent) oldestVersions() map[string]uint32 {
	out := map[string]uint32{}
	for _, versions := range a.inUse {
		for secret, version := range versions {
			if at, ok := out[secret]; !ok || version < at {
				out[secret] = version
			}
		}
	}
	return out
}

func (a *Agent) note(format string, args ...any) {
	a.log.Info(strings.TrimPrefix(fmt.Sprintf(format, args...), "hizo: "))
}
