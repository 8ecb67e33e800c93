// Package broker lets jobs use upstreams without holding their credentials. It listens on this machine, keeps the current
// credential of each upstream, and tells the cluster which versions its sessions use. api/proxy does the talking.
//
// Failure model: credentials are in memory only, and all connections end with this process. Without contact to the cluster, new
// sessions are refused after a minute and open ones are closed after ten. The broker goes on when contact or a grant comes back.
package broker

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Config of a Broker.
type Config struct {
	Cluster   *client.Client
	Execution string // name of the run in the audit log; the broker adds its id
	// Drain is the time from a new value until the sessions of the old one are ended, each when it is idle.
	// 0: a minute if the server is going to end them anyway, otherwise never.
	Drain time.Duration
	// Dir returns a private directory for sockets. It is called at most once, and the caller removes the directory.
	Dir  func() (string, error)
	Note func(format string, args ...any)

	maxOfUser int // tests lower it
}

const (
	refuseAfter  = time.Minute      // without contact, for new sessions
	closeAfter   = 10 * time.Minute // without contact or after a change of the upstream, for open sessions
	defaultDrain = time.Minute
	maxOfUser    = 4096 // connections at one listener

	// Pauses after failures double, because each refused attempt is a record.
	retryFirst = 250 * time.Millisecond
	retryMax   = time.Minute
)

// Broker serves the upstreams of one run or agent. It is safe for concurrent use.
type Broker struct {
	cfg Config
	id  string

	life    context.Context // of listeners, connections and credentials
	end     context.CancelFunc
	working sync.WaitGroup

	// Counts and the consumer end after the last connection.
	records    context.Context
	endRecords context.CancelFunc
	recording  sync.WaitGroup

	opening  sync.Mutex // held while an upstream or a listener is added
	resolved map[name.ConnectReference]string

	reporting sync.Mutex // keeps reports in order
	consumer  *client.Consumer
	changed   chan struct{} // the versions in use may differ

	mu        sync.Mutex // guards the state of all upstreams; never held during a call
	upstreams map[name.Upstream]*upstream
}

// New makes a broker without upstreams. It starts nothing yet.
func New(cfg Config) *Broker {
	cfg.maxOfUser, cfg.Dir = cmp.Or(cfg.maxOfUser, maxOfUser), sync.OnceValues(cfg.Dir)
	b := &Broker{cfg: cfg, id: strings.ToLower(rand.Text()[:12]), changed: make(chan struct{}, 1), upstreams: map[name.Upstream]*upstream{}}
	b.resolved = map[name.ConnectReference]string{}
	b.life, b.end = context.WithCancel(context.Background())
	b.records, b.endRecords = context.WithCancel(context.Background())
	return b
}

// Active reports whether the broker has an upstream.
func (b *Broker) Active() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.upstreams) > 0
}

// open returns an upstream that has a credential, and that rotations wait for. b.opening is held.
func (b *Broker) open(ctx context.Context, n name.Upstream) (*upstream, error) {
	if b.life.Err() != nil {
		return nil, values.ErrClosed
	}
	if u := b.upstreams[n]; u != nil {
		return u, nil
	}
	u := newUpstream(b, n)
	if err := u.load(ctx); err != nil {
		return nil, errors.Join(err, u.leases.Close(ctx))
	}
	b.mu.Lock()
	b.upstreams[n] = u
	b.mu.Unlock()
	if b.consumer == nil {
		b.consumer = b.cfg.Cluster.Consumer(client.ConsumerConfig{ID: "broker-" + b.id})
		b.recording.Go(func() { _ = b.consumer.Run(b.records) }) // it returns only why it was ended
		b.working.Go(func() { b.onSignal(b.changed, "the cluster can't be told which versions are in use", b.report) })
	}
	b.working.Go(u.watch)
	b.working.Go(func() { b.onSignal(u.due, "the new credential of "+n.String()+" can't be fetched", u.load) })
	b.recording.Go(func() {
		if err := u.handle.Run(b.records); err != nil {
			b.cfg.Note("hizo: %v", err)
		}
	})
	signal(b.changed) // for another attempt, if this one fails
	return u, b.report(ctx)
}

// report tells the cluster the oldest version in use of each secret.
func (b *Broker) report(ctx context.Context) error {
	b.reporting.Lock()
	defer b.reporting.Unlock()
	versions := map[string]uint32{}
	b.mu.Lock()
	for _, u := range b.upstreams {
		for c := range u.credentials {
			// The cluster refuses the whole report if it names a secret to which no grant leads any more.
			if u.current != nil && c.Secret == u.current.Secret && c.Secret != "" {
				versions[c.Secret] = min(cmp.Or(versions[c.Secret], c.Version), c.Version)
			}
		}
	}
	b.mu.Unlock()
	return b.consumer.Use(ctx, versions)
}

// onSignal calls do after each signal until it succeeds.
func (b *Broker) onSignal(signals <-chan struct{}, failure string, do func(context.Context) error) {
	for {
		select {
		case <-b.life.Done():
			return
		case <-signals:
		}
		for pause := retryFirst; ; pause = min(2*pause, retryMax) {
			err := do(b.life)
			if err == nil || !values.Sleep(b.life, pause) {
				break
			}
			if pause == retryFirst {
				b.cfg.Note("hizo: %s (%v): this is tried again", failure, err)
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

// Close ends all connections, records their count, gives leases back, and wipes the credentials.
func (b *Broker) Close(ctx context.Context) error {
	b.end()
	b.opening.Lock()
	defer b.opening.Unlock()
	b.working.Wait()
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
