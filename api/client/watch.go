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
	ChangeStart        ChangeKind = "start"            // first event of a watch without a cursor; Change.Current is set
	ChangeReset        ChangeKind = "start-over"       // changes may have been missed; Current is set
	ChangeHeartbeat    ChangeKind = "heartbeat"        // no change, but a newer cursor
	ChangePut          ChangeKind = "put"              // a new version was stored and is current
	ChangePromoted     ChangeKind = "promoted"         // a rotation's version became current
	ChangeRetired      ChangeKind = "retired"          // an old version is no longer valid at its server
	ChangeDeleted      ChangeKind = "deleted"          // a version was deleted, and can be restored
	ChangeUndeleted    ChangeKind = "undeleted"        // a deleted version was restored
	ChangeDestroyed    ChangeKind = "destroyed"        // a version was destroyed permanently
	ChangeRotation     ChangeKind = "rotation"         // a rotation has changed its state
	ChangeLeaseRevoked ChangeKind = "lease-revoked"    // a lease was revoked; Path is its role
	ChangePipeline     ChangeKind = "pipeline-changed" // Path is the name of the pipeline
)

// WatchConfig says what to watch.
type WatchConfig struct {
	Secrets  []string // individual secrets, such as "ml/db"
	Prefixes []string // path prefixes, such as "ml/" or "ml/train/"; needs permission to watch the vault
	Pipeline bool     // watch all secrets of the caller's pipeline, instead of Secrets and Prefixes
	Cursor   string   // Change.Cursor to resume after; if empty, the watch starts now
	// Injectable watches exactly the secrets that the caller is allowed to inject. ChangeReset is
	// sent whenever the caller's permissions may have changed, and after each interruption.
	Injectable bool
	// Retry, if not nil, is called with the cause each time the stream is reopened.
	Retry func(error)
}

// Change is a change that a watch reports. It never contains a value.
type Change struct {
	Kind        ChangeKind
	Vault, Path string
	Version     uint32 // 0 if the change is not about a version
	Time        time.Time
	Cursor      string // set WatchConfig.Cursor to this value to resume after this change
	// Current is the current version of each of WatchConfig.Secrets, or 0 if there is none.
	Current map[string]uint32
}

// Watch yields changes in log order, each at least once. If an established stream breaks, Watch
// resumes from its cursor at any node, and retries indefinitely with backoff.
//
// Unless the caller stops early, the sequence ends with an error: context.Cause(ctx); an error for
// a name in cfg.Secrets without "/"; any error of Client.NewStream for the first stream; or a
// permanent error for a later stream, such as hizov1.ReasonPermissionDenied or ErrNoToken.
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

// watcher is the state of one Watch during all its streams.
type watcher struct {
	c     *Client
	cfg   WatchConfig
	req   *hizov1.WatchRequest
	yield func(Change, error) bool

	begun    bool // at least one stream has delivered a message
	ended    bool // the caller has stopped iterating
	affinity *affinity
}

// backoffResetAfter is how long a stream must last to reset the backoff.
const backoffResetAfter = 10 * time.Second

func (w *watcher) run(ctx context.Context) error {
	k := w.c.newCall(ctx, hizov1.WatchService_Watch_FullMethodName) // this call is used only for its backoff state
	for {
		opened := time.Now()
		received, err := w.stream(ctx)
		if w.ended {
			return nil
		}
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, errPreferredNodeReady):
			continue
		case !w.begun:
			return err
		case !received && w.isPermanent(err):
			return err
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

// isPermanent reports whether opening a stream would fail again. It is not used for errors of
// established streams. Those are always reopened, which fails permanently if the permission was
// revoked.
func (w *watcher) isPermanent(err error) bool {
	e, ok := errors.AsType[*Error](err)
	if !ok {
		return true // a local error, such as a missing token
	}
	return e.Reason != ReasonUnreachable && e.Reason != ReasonTimeout && classifyError(e) == final
}

// stream reads one stream until it ends, and reports whether anything arrived.
func (w *watcher) stream(ctx context.Context) (received bool, err error) {
	var monitor sync.WaitGroup
	defer monitor.Wait()
	ctx, leave := context.WithCancelCause(withAffinity(ctx, w.affinity))
	defer leave(nil)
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
			received, w.begun = true, true
			monitor.Go(func() { w.c.awaitPreferredNode(ctx, w.affinity, leave) })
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

// changes returns the changes in one message. Only the last change gets the message's cursor. The
// others get the previous message's cursor, so a watch that resumes from them may repeat changes
// but misses none.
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
		before = m.GetCursor() // the previous cursor is not valid any more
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
