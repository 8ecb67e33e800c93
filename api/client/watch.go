package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

// ChangeKind is the kind of a Change.
type ChangeKind string

// Kinds of change.
const (
	// ChangeStart is the first event of a watch that was started without a cursor. Change.Current
	// lists the current versions.
	ChangeStart ChangeKind = "start"
	// ChangeReset means that the watch may have missed changes. Change.Current lists the current
	// versions.
	ChangeReset     ChangeKind = "start-over"
	ChangeHeartbeat ChangeKind = "heartbeat" // nothing changed; the event only carries a newer cursor
	ChangePut       ChangeKind = "put"       // a new version was stored and is current
	ChangePromoted  ChangeKind = "promoted"  // a secret rotation made its new version the current one
	// ChangeRetired means that a rotation has revoked the old credential in the target system, such
	// as a database.
	ChangeRetired   ChangeKind = "retired"
	ChangeDeleted   ChangeKind = "deleted"   // a version was deleted, and can be restored
	ChangeUndeleted ChangeKind = "undeleted" // a deleted version was restored
	ChangeDestroyed ChangeKind = "destroyed" // a version was destroyed permanently
	ChangeRotation  ChangeKind = "rotation"  // a secret rotation has moved to another state
	// a lease was revoked; Change.Path is the name of its lease role
	ChangeLeaseRevoked ChangeKind = "lease-revoked"
	ChangePipeline     ChangeKind = "pipeline-changed" // a pipeline was changed; Change.Path is its name
)

// WatchConfig says what to watch.
type WatchConfig struct {
	Secrets  []string // individual secrets, such as "ml/db"
	Prefixes []string // path prefixes, such as "ml/" or "ml/train/"; needs permission to watch the vault
	Pipeline bool     // watch all secrets of the caller's pipeline, instead of Secrets and Prefixes
	Cursor   string   // Change.Cursor to resume after; if empty, the watch starts now
	// Injectable, if true, watches all secrets for which the caller has the "inject" permission.
	// The watch then sends ChangeReset after each interruption, and whenever the caller's
	// permissions may have changed.
	Injectable bool
	// Retry, if not nil, is called with the cause each time the stream is reopened.
	Retry func(error)
}

// Change is an event that a watch reports. It never contains a secret value.
type Change struct {
	Kind        ChangeKind
	Vault, Path string
	Version     uint32 // 0 if the change is not about a version
	Time        time.Time
	Cursor      string // set WatchConfig.Cursor to this value to resume after this change
	// Current maps each secret in WatchConfig.Secrets to its current version, or to 0 if it has
	// none.
	Current map[string]uint32
}

// Watch yields changes in log order, each at least once. If an established stream breaks, Watch
// resumes from its cursor at any node, and retries indefinitely with backoff.
//
// The sequence continues until the caller stops iterating or one of these errors occurs:
//   - context.Cause(ctx);
//   - an error for a name in cfg.Secrets that has no "/";
//   - any error of Client.NewStream when the first stream is opened;
//   - a permanent error on reconnecting, such as ErrNoToken or hizov1.ReasonPermissionDenied;
//   - the denial (see IsDenial) that ended a stream, unless the next stream begins within 5 s. That
//     attempt is made because the client may have a newer token.
func (c *Client) Watch(ctx context.Context, cfg WatchConfig) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		req, err := cfg.request()
		if err != nil {
			yield(Change{}, err)
			return
		}
		w := &watcher{c: c, cfg: cfg, req: req, yield: yield, affinity: newAffinity()}
		if err := w.run(ctx); err != nil {
			yield(Change{}, err)
		}
	}
}

// Watches returns the stub of the service for watches and consumers.
func (c *Client) Watches() hizov1.WatchServiceClient { return hizov1.NewWatchServiceClient(c) }

func (cfg *WatchConfig) request() (*hizov1.WatchRequest, error) {
	req := &hizov1.WatchRequest{Pipeline: cfg.Pipeline, Injectable: cfg.Injectable, Cursor: cfg.Cursor}
	for _, s := range cfg.Secrets {
		vault, path, ok := strings.Cut(s, "/")
		if !ok {
			return nil, fmt.Errorf("%q is not the name of a secret: write VAULT/PATH", s)
		}
		req.Filters = append(req.Filters, &hizov1.WatchRequest_Filter{Vault: vault, Path: path})
	}
	for _, p := range cfg.Prefixes {
		vault, path, _ := strings.Cut(p, "/")
		req.Filters = append(req.Filters, &hizov1.WatchRequest_Filter{Vault: vault, Path: path, Prefix: true})
	}
	return req, nil
}

// watcher holds the state of one Watch call across reconnects.
type watcher struct {
	c     *Client
	cfg   WatchConfig
	req   *hizov1.WatchRequest
	yield func(Change, error) bool

	begun    bool   // at least one stream has delivered a message
	ended    bool   // the caller has stopped iterating
	denial   error  // the denial that ended the last stream; nil once another stream has begun
	token    string // the token that the client had when the last stream began
	affinity *affinity
}

const (
	denialTimeout     = 5 * time.Second  // how long a denial is withheld while the stream is reopened
	backoffResetAfter = 10 * time.Second // how long a stream must stay open to reset the reconnect backoff
)

// hasNewToken reports whether the client has logged in again since the last stream began.
func (w *watcher) hasNewToken(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	token, err := w.c.CurrentToken(ctx)
	return err == nil && token != w.token
}

func (w *watcher) run(ctx context.Context) error {
	k := w.c.newCall(ctx, hizov1.WatchService_Watch_FullMethodName) // this call is used only for its backoff state
	for {
		opened := time.Now()
		received, err := w.stream(ctx)
		if IsReason(w.denial, hizov1.ReasonUnauthenticated) && !IsDenial(err) && w.hasNewToken(ctx) {
			w.denial = nil // it concerned only the old token
		}
		switch {
		case w.ended:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case w.denial != nil && !IsDenial(err): // an outage or a local error must not hide the denial
			return w.denial
		case errors.Is(err, errPreferredNodeReady):
			continue
		case !w.begun && !k.mayOutwait(err), w.begun && !received && w.isPermanent(err):
			return err
		case IsDenial(err):
			w.denial, k.round = err, 0
		case received && IsReason(err, hizov1.ReasonBehind):
			w.c.suspend(w.affinity.at) // so that the next stream tries the other nodes first
		}
		if w.cfg.Retry != nil {
			w.cfg.Retry(err)
		}
		w.c.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "watch is opened again", slog.Any("error", err))
		if time.Since(opened) > backoffResetAfter {
			k.round = 0
		}
		if err := k.backOff(ctx); err != nil {
			return context.Cause(ctx)
		}
	}
}

// isPermanent reports whether an error from opening a stream would occur again on a retry.
func (w *watcher) isPermanent(err error) bool {
	e, ok := errors.AsType[*Error](err)
	if !ok {
		return true // a local error, such as a missing token
	}
	return e.Reason != ReasonUnreachable && e.Reason != ReasonTimeout && classifyError(e) == final
}

// stream opens a stream and reads it until it ends. It reports whether any message arrived.
func (w *watcher) stream(ctx context.Context) (received bool, err error) {
	var monitor sync.WaitGroup
	defer monitor.Wait()
	ctx, leave := context.WithCancelCause(withAffinity(ctx, w.affinity))
	defer leave(nil)
	stopTimer := func() bool { return false }
	if w.denial != nil {
		stopTimer = time.AfterFunc(denialTimeout, func() { leave(nil) }).Stop
	}
	token, _ := w.c.CurrentToken(ctx) // the call below reports any error
	stream, err := w.c.Watches().Watch(ctx, w.req)
	if err != nil {
		return false, err
	}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return received, &Error{Reason: hizov1.ReasonShutdown, Message: "the node ended the watch"}
		}
		if err != nil {
			if errors.Is(context.Cause(ctx), errPreferredNodeReady) {
				err = errPreferredNodeReady
			}
			return received, err
		}
		if !received {
			stopTimer()
			received, w.begun, w.denial, w.token = true, true, nil, token
			every := w.c.cfg.ReturnEvery
			if w.affinity.rejected {
				every, w.affinity.rejected = 30*every, false
			}
			now := *w.affinity
			monitor.Go(func() { w.c.awaitPreferredNode(ctx, now, every, leave) })
		}
		for _, change := range changes(m, w.req.GetCursor()) {
			if !w.yield(change, nil) {
				w.ended = true
				return received, nil
			}
		}
		w.req.Cursor = m.GetCursor()
	}
}

// changes converts one watch message to a list of changes. Only the last change carries the
// message's cursor. Earlier changes carry `before`, the cursor of the previous message. A watch
// that resumes from one of those earlier changes gets the whole message again, so it may repeat
// changes but never skips any.
func changes(m *hizov1.WatchResponse, before string) []Change {
	var list []Change
	if p := m.GetPosition(); p != nil {
		change := Change{Kind: ChangeStart, Current: make(map[string]uint32, len(p.GetSecrets()))}
		if p.GetResync() {
			change.Kind = ChangeReset
		}
		for _, s := range p.GetSecrets() {
			change.Current[s.GetVault()+"/"+s.GetPath()] = s.GetVersion()
		}
		// the watch starts from a new position, so the previous cursor no longer applies
		before = m.GetCursor()
		list = append(list, change)
	}
	for _, e := range m.GetEvents() {
		list = append(list, Change{
			Kind: ChangeKind(e.GetKind()), Vault: e.GetVault(), Path: e.GetPath(), Version: e.GetVersion(),
			Time: time.UnixMilli(e.GetTimeUnixMs()),
		})
	}
	if len(list) == 0 {
		list = append(list, Change{Kind: ChangeHeartbeat})
	}
	for i := range list {
		list[i].Cursor = before
	}
	list[len(list)-1].Cursor = m.GetCursor()
	return list
}
