package sink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Actions of the engine's audit records.
const (
	ActionEnact = "sink.enact" // a change of a sink or of the retention took effect
	ActionOpen  = "sink.open"  // a leader decrypted the credential of a sink
	ActionSkip  = "sink.skip"  // a sink went on without some records
)

const (
	tryTimeout = 25 * time.Second
	stopGrace  = 5 * time.Second // how long the end of a term waits for workers; no context ends a write to a file server
	maxError   = 500             // bytes of an error that people see
)

// Config of an Engine.
type Config struct {
	Kinds       map[string]Kind
	Dial        func(ctx context.Context, network, address string) (net.Conn, error) // nil: any address is allowed
	Directories []string                                                             // see Settings
	MayArchive  func(bucket string) bool                                             // see Settings
	// OpenPrivate decrypts the private part of a record. nil: no sink gets private parts.
	OpenPrivate func(*keyring.Keyring, fsm.AuditRecord) (envelope.PrivatePart, error)
	// Second is the unit of all pauses of the engine. Tests make it shorter. Default: time.Second.
	Second time.Duration
	Logger *slog.Logger

	Metrics prometheus.Registerer // nil: no metrics are registered
}

// Engine runs the sinks while its node leads. It keeps nothing that the next leader would need.
type Engine struct {
	cfg Config
	log *slog.Logger

	shown sync.Map // by the name of an archive, its last readMark

	mu      sync.Mutex
	workers map[string]*worker // the newest of each sink, until it has ended
}

// Status is what the leader knows of a sink beyond the state.
type Status struct {
	Cursor       fsm.SinkCursor // some seconds ahead of the replicated one
	Error        string         // of the last attempt; empty if that worked
	FailingSince int64          // cluster time of the first failure in a row, Unix milliseconds
}

// New makes an engine. Register its RunLeaderTask with the node.
func New(cfg Config) *Engine {
	cfg.Second = cmp.Or(cfg.Second, time.Second)
	if cfg.Dial == nil {
		cfg.Dial = new(net.Dialer).DialContext
	}
	log := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	e := &Engine{cfg: cfg, log: log.With("component", "sink"), workers: make(map[string]*worker)}
	e.registerMetrics(cfg.Metrics)
	return e
}

// Statuses returns the status of the sinks that this node runs, by name. A follower runs none.
func (e *Engine) Statuses() map[string]Status {
	e.mu.Lock()
	defer e.mu.Unlock()
	out := make(map[string]Status, len(e.workers))
	for name, w := range e.workers {
		out[name] = *w.status.Load()
	}
	return out
}

// Failing counts the sinks whose last attempt on this node has failed.
func (e *Engine) Failing() (n int) {
	for _, s := range e.Statuses() {
		if s.Error != "" {
			n++
		}
	}
	return n
}

// Check returns what is wrong with the settings of a sink. It does not contact the receiver.
func (e *Engine) Check(s fsm.Sink, credential secret.Bytes) error {
	sender, err := e.sender(s, credential, nil)
	if err == nil {
		err = sender.Close()
	}
	return shownError(err, credential)
}

// Try sends one record to the receiver of a sink that need not be in effect.
func (e *Engine) Try(ctx context.Context, cl fsm.Cluster, s fsm.Sink, credential secret.Bytes, record fsm.AuditRecord) error {
	sender, err := e.sender(s, credential, nil)
	if err != nil {
		return shownError(err, credential)
	}
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	b := emptyBatch(cl)
	b.Records, b.Test = []Record{{AuditRecord: record}}, true
	return shownError(errors.Join(sender.Send(ctx, b), sender.Close()), credential)
}

func emptyBatch(cl fsm.Cluster) Batch {
	return Batch{Cluster: fmt.Sprintf("%x", cl.ID), Origin: cluster.OriginOf(cl)}
}

func (e *Engine) sender(s fsm.Sink, credential secret.Bytes, t *cluster.Term) (Sender, error) {
	kind, ok := e.cfg.Kinds[s.Kind]
	if !ok {
		return nil, fmt.Errorf("there is no kind of sink %q: use one of %s", s.Kind, strings.Join(slices.Sorted(maps.Keys(e.cfg.Kinds)), ", "))
	}
	sender, err := kind(Settings{
		Sink: s, Credential: credential, Dial: e.cfg.Dial, Directories: e.cfg.Directories, MayArchive: e.cfg.MayArchive, Term: t, shown: &e.shown,
	})
	if err != nil {
		return nil, err
	}
	switch _, ships := sender.(Shipper); {
	case s.Archive && !ships:
		err = fmt.Errorf("a sink of the kind %s can't be read back, so it is no archive: use s3 or file", s.Kind)
	case s.Private && (ships || e.cfg.OpenPrivate == nil):
		err = errors.New("this sink keeps the private parts of records encrypted: leave --private out")
	default:
		return sender, nil
	}
	return nil, errors.Join(err, sender.Close())
}

// shownError bounds an error for people and logs. It removes the credential, which a receiver may
// have quoted in its response.
func shownError(err error, credential secret.Bytes) error {
	if err == nil {
		return nil
	}
	text := err.Error()
	if plain := credential.Reveal(); len(plain) > 0 {
		text = strings.ReplaceAll(text, string(plain), "[credential]")
	}
	return errors.New(strings.ToValidUTF8(text[:min(len(text), maxError)], ""))
}

// RunLeaderTask puts changes in effect when they are due, and keeps one worker running for each sink while the node is unsealed.
func (e *Engine) RunLeaderTask(ctx context.Context, _ *cluster.Node, t *cluster.Term) {
	store, running, forged := t.Store(), make(map[string]*worker), make(map[string]bool)
	for ctx.Err() == nil {
		seen := fsm.Read{Object: fsm.ObjSinks, Index: store.Index(fsm.ObjSinks)}
		sinks, changes := store.Sinks(), store.SinkChanges()
		var again <-chan time.Time
		if len(sinks)+len(changes) > 0 {
			again = time.After(e.cfg.Second)
		}
		if _, err := t.Keyring(); err != nil {
			sinks, changes = nil, nil // a sealed node keeps no credentials in memory
		}
		e.reconcile(ctx, t, running, sinks)
		for _, c := range changes {
			// Other errors pass: the change was cancelled, or the cluster commits nothing for now.
			if err := enactIfDue(ctx, t, c); errors.Is(err, keyring.ErrMAC) && !forged[c.ID] {
				forged[c.ID] = true
				e.log.Error("a stored record was changed outside the cluster and is not honoured", "change", c.ID)
			}
		}
		outdated, stop := store.Outdated(seen)
		select {
		case <-outdated:
		case <-again:
		case <-ctx.Done():
		}
		stop()
	}
	grace := time.After(stopGrace)
	for _, w := range running {
		select {
		case <-w.done:
		case <-grace:
			return
		}
	}
}

// reconcile stops and starts workers until there is one for each of sinks. It waits for none of them.
func (e *Engine) reconcile(ctx context.Context, t *cluster.Term, running map[string]*worker, sinks []fsm.Sink) {
	for name, w := range running {
		if !slices.ContainsFunc(sinks, func(s fsm.Sink) bool { return s.Name == name && s.Changed == w.sink.Changed }) {
			w.stop()
			delete(running, name)
		}
	}
	for _, s := range sinks {
		if running[s.Name] == nil {
			running[s.Name] = e.start(ctx, t, s)
		}
	}
}

func (e *Engine) start(ctx context.Context, t *cluster.Term, s fsm.Sink) *worker {
	ctx, stop := context.WithCancel(ctx)
	w := &worker{engine: e, term: t, sink: s, stop: stop, done: make(chan struct{})}
	w.status.Store(&Status{Cursor: t.Store().SinkCursor(s.Name)})
	e.mu.Lock()
	defer e.mu.Unlock()
	before := e.workers[s.Name]
	e.workers[s.Name] = w
	go func() {
		defer close(w.done)
		if before != nil {
			<-before.done // two workers must not write one file
		}
		w.run(ctx)
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.workers[s.Name] == w {
			delete(e.workers, s.Name)
		}
	}()
	return w
}

// Lag returns how long the oldest record from number next on has waited, by cluster time. It is 0 if there is none.
func Lag(store *fsm.Store, next uint64) time.Duration {
	next = max(next, store.AuditFirst())
	for r, err := range store.AuditRecords(next, min(next+1, store.AuditSize())) {
		if err == nil {
			return time.Duration(max(0, store.Time()-r.Time)) * time.Millisecond
		}
	}
	return 0
}
