// Package broker is the credential proxy: it lets jobs use upstream servers without holding their
// credentials. It listens locally, keeps the current credential of each upstream, and reports to
// the cluster which versions its sessions use. The wire protocols are in api/proxy.
//
// Failure model: credentials are in memory only, and all connections close when this process exits.
// If the cluster is unreachable, new sessions are rejected after one minute, and open sessions are
// closed after ten minutes. The broker resumes service when the cluster is reachable again, or when
// revoked access is granted again.
package broker

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Config configures a Broker.
type Config struct {
	Cluster   *client.Client
	Execution string // name of the job in the audit log; the broker appends its own ID
	// Drain is how long sessions may keep using the old credential after a rotation. After that,
	// each session is closed as soon as it is idle. If Drain is 0, there is no such limit.
	//
	// Regardless of Drain, idle sessions are closed shortly before a rotation or an expiring lease
	// would terminate them.
	Drain time.Duration
	// Dir returns a private directory for sockets. It is called at most once, and the caller
	// removes the directory.
	Dir  func() (string, error)
	Note func(format string, args ...any)

	maxOfUser int // connection limit; tests lower it
}

const (
	rejectAfter = time.Minute // new sessions are rejected if the cluster has not confirmed access for this long
	// closeAfter is how long sessions stay open after the cluster last confirmed that the broker
	// may access their upstream server. It is also the longest time that existing sessions stay
	// open after the upstream's settings change.
	closeAfter = 10 * time.Minute
	movedDrain = time.Minute // default of Config.Drain after the upstream is reconfigured
	maxOfUser  = 4096        // connection limit per user and listener

	// The retry delay doubles from retryFirst up to retryMax. Every denied attempt writes an audit
	// record, so fast retries would flood the audit log.
	retryFirst = 250 * time.Millisecond
	retryMax   = time.Minute
)

// Broker proxies connections to upstream servers for one `hizo run` command or one agent. It is
// safe for concurrent use.
type Broker struct {
	// Getenv reads the job's environment variables. The URLs that Resolve returns override
	// connection settings found there. Getenv defaults to os.Getenv, and must be set before the
	// first call to Resolve.
	Getenv func(string) string

	cfg Config
	id  string

	baseCtx context.Context // parent context of all listeners, connections and credential fetches
	end     context.CancelFunc
	working sync.WaitGroup

	// records is the context for sending reports (connection counts and secret versions) to the
	// cluster. It outlives baseCtx, because reporting must continue until the last connection has
	// closed.
	records    context.Context
	endRecords context.CancelFunc
	recording  sync.WaitGroup

	opening  sync.Mutex // held while an upstream or a listener is added
	resolved map[name.ConnectReference]string
	adding   map[name.Upstream]chan error // results of the add calls that open has not returned yet
	denials  map[name.Upstream]error      // why the last add was denied; see open

	reporting sync.Mutex // serializes version reports to the cluster
	consumer  *client.Consumer
	changed   chan struct{} // signaled when the versions in use may have changed

	mu        sync.Mutex // guards the state of all upstreams; never held during an RPC
	upstreams map[name.Upstream]*upstream
}

// New creates a broker without upstreams. It starts nothing yet.
func New(cfg Config) *Broker {
	cfg.maxOfUser, cfg.Dir = cmp.Or(cfg.maxOfUser, maxOfUser), sync.OnceValues(cfg.Dir)
	b := &Broker{
		cfg: cfg, id: strings.ToLower(rand.Text()[:12]), changed: make(chan struct{}, 1),
		upstreams: map[name.Upstream]*upstream{}, denials: map[name.Upstream]error{}, Getenv: os.Getenv,
	}
	b.resolved, b.adding = map[name.ConnectReference]string{}, map[name.Upstream]chan error{}
	b.baseCtx, b.end = context.WithCancel(context.Background())
	b.records, b.endRecords = context.WithCancel(context.Background())
	return b
}

// Active reports whether the broker serves at least one upstream server.
func (b *Broker) Active() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.upstreams) > 0
}

// open returns the named upstream, and adds it if necessary. If ctx is done first, adding continues
// in the background, and a later call returns the result. Until then, open repeats the denial of
// the previous attempt, if any, so that a slow denial does not look like restored access. The
// caller must hold b.opening.
func (b *Broker) open(ctx context.Context, n name.Upstream) (*upstream, error) {
	if b.baseCtx.Err() != nil {
		return nil, values.ErrClosed
	}
	result := b.adding[n]
	if result == nil {
		if u := b.find(n); u != nil {
			return u, nil
		}
		result = make(chan error, 1)
		b.adding[n] = result
		b.working.Go(func() { result <- b.add(b.baseCtx, n) })
	}
	var err error
	select {
	case err = <-result:
	case <-ctx.Done():
		if len(result) == 0 { // prefer a result that is ready
			if denial := b.denials[n]; denial != nil {
				return nil, denial
			}
			return nil, fmt.Errorf("upstream %s: the credential has not arrived yet: %w", n, ctx.Err())
		}
		err = <-result
	}
	delete(b.adding, n)
	if values.IsDenial(err) {
		b.denials[n] = err
	} else if !client.IsOutage(err) || values.IsSourceOutage(err) { // the cluster has responded
		delete(b.denials, n)
	}
	return b.find(n), err
}

// find returns the named upstream, or nil if it has not been added.
func (b *Broker) find(n name.Upstream) *upstream {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.upstreams[n]
}

// add fetches the credential of a new upstream, and registers the broker as a consumer of it.
func (b *Broker) add(ctx context.Context, n name.Upstream) error {
	u := newUpstream(b, n)
	if err := u.load(ctx); err != nil {
		return errors.Join(err, u.leases.Close(ctx))
	}
	b.mu.Lock()
	b.upstreams[n] = u
	if b.consumer == nil {
		b.consumer = b.cfg.Cluster.Consumer(client.ConsumerConfig{ID: "broker-" + b.id})
		// Ignore the error: consumer.Run fails only when its context is canceled.
		b.recording.Go(func() { _ = b.consumer.Run(b.records) })
		b.working.Go(func() { b.onSignal(b.changed, "cannot report the versions in use to the cluster", b.report) })
	}
	b.mu.Unlock()
	b.working.Go(u.watch)
	b.working.Go(func() { b.onSignal(u.due, "the new credential of "+n.String()+" can't be fetched", u.load) })
	b.recording.Go(func() {
		if err := u.handle.Run(b.records); err != nil {
			b.cfg.Note("hizo: %v", err)
		}
	})
	signal(b.changed) // makes a background goroutine retry the report if the call below fails
	return b.report(ctx)
}

// report tells the cluster the oldest version in use of each secret.
func (b *Broker) report(ctx context.Context) error {
	b.reporting.Lock()
	defer b.reporting.Unlock()
	versions := map[string]uint32{}
	b.mu.Lock()
	for _, u := range b.upstreams {
		for c := range u.credentials {
			// Include a credential only if it comes from the secret that the upstream currently
			// uses. The broker may have lost access to a secret that the upstream used before, and
			// the cluster would reject the whole report if it named that secret.
			if u.current != nil && c.Secret == u.current.Secret && c.Secret != "" {
				versions[c.Secret] = min(cmp.Or(versions[c.Secret], c.Version), c.Version)
			}
		}
	}
	b.mu.Unlock()
	return b.consumer.Use(ctx, versions)
}

// onSignal calls `do` each time it receives from the `signals` channel. If the call fails, onSignal
// retries it until it succeeds.
func (b *Broker) onSignal(signals <-chan struct{}, failure string, do func(context.Context) error) {
	for {
		select {
		case <-b.baseCtx.Done():
			return
		case <-signals:
		}
		for pause := retryFirst; ; pause = min(2*pause, retryMax) {
			err := do(b.baseCtx)
			if err == nil || !values.Sleep(b.baseCtx, pause) {
				break
			}
			if pause == retryFirst {
				b.cfg.Note("hizo: %s (%v): retrying", failure, err)
			}
		}
	}
}

func signal(to chan<- struct{}) {
	select {
	case to <- struct{}{}:
	default:
	}
}

// Close closes all connections, reports the denied requests, records the connection count in the
// audit log, revokes the leases, and wipes the credentials.
func (b *Broker) Close(ctx context.Context) error {
	b.end()
	b.opening.Lock()
	defer b.opening.Unlock()
	b.working.Wait()
	b.ReportDenials()
	b.endRecords()
	var errs []error
	for _, u := range b.upstreams {
		b.mu.Lock()
		u.cutoff.Stop()
		u.stop()
		b.mu.Unlock()
		errs = append(errs, u.leases.Close(ctx))
	}
	b.recording.Wait()
	return errors.Join(errs...)
}
