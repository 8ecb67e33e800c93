package sink

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup/s3"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

// Actions of the engine's audit records.
const (
	ActionEnact = "sink.enact" // a change to a sink or to the audit retention period took effect
	ActionOpen  = "sink.open"  // a leader decrypted the credential of a sink
	ActionSkip  = "sink.skip"  // a sink skipped records
)

const (
	testTimeout = 25 * time.Second
	// stopGrace is how long to wait for the workers when leadership ends.
	stopGrace = 5 * time.Second
	maxError  = 500 // maximum length in bytes of an error shown to users
)

// Config configures an Engine.
type Config struct {
	Kinds map[string]Kind
	// Dial connects to the servers that receive the audit log. If it is nil, any address is
	// allowed.
	Dial           outbound.DialFunc
	Directories    []string                    // see Settings.Directories
	ArchiveAllowed func(bucket string) bool    // see Settings.ArchiveAllowed
	ArchiveRole    func(bucket string) s3.Role // see Settings.ArchiveRole
	// OpenPrivate decrypts the confidential fields of an audit record. If OpenPrivate is nil, no
	// sink receives those fields.
	OpenPrivate func(*keyring.Keyring, fsm.AuditRecord) (envelope.PrivatePart, error)
	// Second is the duration that the engine treats as one second in all its intervals. Tests
	// shorten it to run faster. The default is time.Second.
	Second time.Duration
	Logger *slog.Logger

	Metrics prometheus.Registerer // if nil, no metrics are registered
}

// Engine runs the sinks while its node is the leader. It holds no state that the next leader would
// need.
type Engine struct {
	cfg Config
	log *slog.Logger

	readBacks sync.Map // the latest verification result (a readMark) of each archive, by sink name

	proving chan struct{} // semaphore for ProveArchived, which can hold objectBytes in memory

	mu sync.Mutex
	// each sink's most recently started worker, by sink name; removed when the worker exits
	workers map[string]*worker
}

// Status is the leader's in-memory status of a sink.
type Status struct {
	// Cursor is the sink's current position in the audit log. It is a few seconds ahead of the
	// position saved in the replicated state.
	Cursor       fsm.SinkCursor
	Error        string // error of the last delivery attempt; empty if it succeeded
	FailingSince int64  // cluster time at which the current run of failures began, Unix milliseconds
	// Unknown is true until the first attempt has ended, for a sink that may have been failing under
	// the previous leader.
	Unknown bool
}

// New returns an Engine. Register its RunLeaderTask with the node.
func New(cfg Config) *Engine {
	cfg.Second = cmp.Or(cfg.Second, time.Second)
	if cfg.Dial == nil {
		cfg.Dial = outbound.Dial
	}
	log := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	e := &Engine{
		cfg: cfg, log: log.With("component", "sink"), workers: make(map[string]*worker),
		proving: make(chan struct{}, 2),
	}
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

// Failing returns the number of sinks whose most recent delivery from this node failed.
func (e *Engine) Failing() (n int) {
	for _, s := range e.Statuses() {
		if s.Error != "" {
			n++
		}
	}
	return n
}

// Check validates the settings of a sink. It does not contact the receiver.
func (e *Engine) Check(s fsm.Sink, credential secret.Bytes) error {
	sender, err := e.sender(s, credential, nil)
	if err == nil {
		err = sender.Close()
	}
	return redactError(err, credential)
}

// SendTest sends one test record to a sink's receiver. It also works for a sink that is only
// proposed and not active yet.
func (e *Engine) SendTest(
	ctx context.Context, cl fsm.Cluster, s fsm.Sink, credential secret.Bytes, record fsm.AuditRecord,
) error {
	sender, err := e.sender(s, credential, nil)
	if err != nil {
		return redactError(err, credential)
	}
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, timeoutKey{}, testTimeout-5*time.Second), testTimeout)
	defer cancel()
	b := emptyBatch(cl)
	b.Records, b.Test = []Record{{AuditRecord: record}}, true
	return redactError(errors.Join(sender.Send(ctx, b), sender.Close()), credential)
}

func emptyBatch(cl fsm.Cluster) Batch {
	return Batch{Cluster: fmt.Sprintf("%x", cl.ID), Origin: cluster.OriginOf(cl)}
}

func (e *Engine) sender(s fsm.Sink, credential secret.Bytes, t *cluster.Term) (Sender, error) {
	kind, ok := e.cfg.Kinds[s.Kind]
	if !ok {
		return nil, fmt.Errorf("unknown sink kind %q: use one of %s", s.Kind,
			strings.Join(slices.Sorted(maps.Keys(e.cfg.Kinds)), ", "))
	}
	sender, err := kind(Settings{
		Sink: s, Credential: credential, Dial: e.cfg.Dial, Directories: e.cfg.Directories,
		ArchiveAllowed: e.cfg.ArchiveAllowed, ArchiveRole: e.cfg.ArchiveRole, Term: t, readBacks: &e.readBacks,
	})
	if err != nil {
		return nil, err
	}
	switch _, ships := sender.(Shipper); {
	case s.Archive && !ships:
		err = fmt.Errorf("a sink of the kind %s can't be read back, so it is no archive: use s3 or file", s.Kind)
	case s.Private && (ships || e.cfg.OpenPrivate == nil):
		err = errors.New("this sink keeps the encrypted parts of records encrypted: leave --private out")
	default:
		return sender, nil
	}
	return nil, errors.Join(err, sender.Close())
}

// redactError prepares an error for users and logs. It truncates the text and removes the sink's
// credential, which the receiver may have echoed in its response.
func redactError(err error, credential secret.Bytes) error {
	if err == nil {
		return nil
	}
	text := err.Error()
	if plain := bytes.TrimSpace(credential.Reveal()); len(plain) > 0 {
		text = strings.ReplaceAll(text, string(plain), "[credential]")
	}
	return errors.New(strings.ToValidUTF8(text[:min(len(text), maxError)], ""))
}

// RunLeaderTask applies pending changes to sinks and to the audit retention period when they are
// due. While the node is unsealed, it also runs one worker goroutine per sink.
func (e *Engine) RunLeaderTask(ctx context.Context, _ *cluster.Node, t *cluster.Term) {
	store, running, forged := t.Store(), make(map[string]*worker), make(map[string]bool)
	inherited := store.Position().Index
	for ctx.Err() == nil {
		seen := fsm.Read{Object: fsm.ObjSinks, Index: store.Index(fsm.ObjSinks)}
		sinks, changes := store.Sinks(), store.SinkChanges()
		var again <-chan time.Time
		if len(sinks)+len(changes) > 0 {
			again = time.After(e.cfg.Second)
		}
		if _, err := t.Keyring(); err != nil {
			// stop all workers, so that a sealed node keeps no sink credentials in memory
			sinks, changes = nil, nil
		}
		e.reconcile(ctx, t, running, sinks, inherited)
		for _, c := range changes {
			// Log only an invalid MAC. Other errors are transient: the change was canceled, or the
			// cluster cannot commit right now.
			if err := enactIfDue(ctx, t, c); errors.Is(err, keyring.ErrMAC) && !forged[c.ID] {
				forged[c.ID] = true
				e.log.Error("a stored record was changed outside the cluster and is not honored", "change", c.ID)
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

// reconcile starts a worker for each of the given sinks that has none, and stops the workers of
// changed or deleted sinks. It does not wait for any worker. Changes up to the Raft index
// `inherited` were made before this term.
func (e *Engine) reconcile(
	ctx context.Context, t *cluster.Term, running map[string]*worker, sinks []fsm.Sink, inherited uint64,
) {
	for name, w := range running {
		if !slices.ContainsFunc(sinks, func(s fsm.Sink) bool { return s.Name == name && s.Changed == w.sink.Changed }) {
			w.stop()
			delete(running, name)
		}
	}
	for _, s := range sinks {
		if running[s.Name] == nil {
			running[s.Name] = e.start(ctx, t, s, s.Changed <= inherited)
		}
	}
}

func (e *Engine) start(ctx context.Context, t *cluster.Term, s fsm.Sink, unknown bool) *worker {
	ctx, stop := context.WithCancel(ctx)
	w := &worker{engine: e, term: t, sink: s, stop: stop, done: make(chan struct{})}
	w.status.Store(&Status{Cursor: t.Store().SinkCursor(s.Name), Unknown: unknown})
	e.mu.Lock()
	defer e.mu.Unlock()
	before := e.workers[s.Name]
	e.workers[s.Name] = w
	go func() {
		defer close(w.done)
		if before != nil {
			<-before.done // wait for the old worker, so that two workers never write the same file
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

// Lag returns the age, in cluster time, of the oldest audit record whose sequence number is at
// least `next`. It returns 0 if there is no such record.
func Lag(store *fsm.Store, next uint64) time.Duration {
	next = max(next, store.AuditFirst())
	for r, err := range store.AuditRecords(next, min(next+1, store.AuditSize())) {
		if err == nil {
			return time.Duration(max(0, store.Time()-r.Time)) * time.Millisecond
		}
	}
	return 0
}
