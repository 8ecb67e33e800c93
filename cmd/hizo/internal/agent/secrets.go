package agent

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/memo"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// TTLs of cached responses.
const (
	// keepWatched is the TTL while the agent receives change events from the cluster. An event
	// invalidates the affected entries at once. The TTL only limits the effect of a missed event.
	keepWatched   = 15 * time.Minute
	keepUnwatched = 10 * time.Second
	keepAtLeast   = time.Second // TTL of errors, and minimum interval between forced refreshes
)

// secrets fetches secrets on demand and caches them in memory, so only the first request for a
// secret reaches the cluster. A single watch, opened at startup, invalidates cache entries when a
// secret or the agent's permissions change.
type secrets struct {
	baseCtx   context.Context
	cluster   *client.Client
	execution string

	// closed once the first attempt to watch the cluster for changes has succeeded or failed
	tried   chan struct{}
	watched atomic.Bool

	// values caches whole secrets by name and version. Reference.Field is always empty in the map
	// keys.
	values memo.Cache[name.Reference, *hizov1.RevealResponse]
	names  memo.Cache[struct{}, []listed]
	keys   memo.Cache[name.Resource, awsCredentials]
}

// listed is an entry in the list of secrets: a secret and its version.
type listed struct {
	Secret  string `json:"secret"`
	Version uint32 `json:"version"`
}

// watchSecrets starts watching the cluster for changes, and returns a cache of secrets that works
// until ctx is done.
func watchSecrets(ctx context.Context, cluster *client.Client, execution string, log *slog.Logger) *secrets {
	s := &secrets{baseCtx: ctx, cluster: cluster, execution: execution, tried: make(chan struct{})}
	go s.watch(log)
	return s
}

func (s *secrets) watch(log *slog.Logger) {
	tried := sync.OnceFunc(func() { close(s.tried) })
	startOver := func(watched bool) {
		if before := s.watched.Swap(watched); before || watched {
			s.values.DropAll()
			s.names.DropAll()
			s.keys.DropAll()
		}
		tried()
	}
	cfg := client.WatchConfig{Injectable: true, Retry: func(error) { startOver(false) }}
	for pause := time.Second; ; pause = min(2*pause, time.Minute) {
		for change, err := range s.cluster.Watch(s.baseCtx, cfg) {
			switch change.Kind {
			case client.ChangeStart, client.ChangeReset:
				pause = time.Second
				startOver(true)
			case client.ChangePut, client.ChangePromoted, client.ChangeRetired, client.ChangeDeleted,
				client.ChangeUndeleted, client.ChangeDestroyed:
				s.changed(change)
			}
			if err != nil && s.baseCtx.Err() == nil {
				s.noteResult(err)
				log.Warn("cannot watch for changes of secrets; retrying", slog.Any("error", err))
			}
		}
		startOver(false)
		if !values.Sleep(s.baseCtx, pause) {
			return
		}
	}
}

func (s *secrets) changed(c client.Change) {
	secret := name.Resource{Vault: c.Vault, Path: c.Path}
	outdated := func(have uint32) bool {
		switch c.Kind {
		case client.ChangePut, client.ChangePromoted:
			return have < c.Version
		case client.ChangeRetired:
			return have == c.Version
		}
		return true
	}
	s.values.Drop(func(ref name.Reference, v *hizov1.RevealResponse) bool {
		return ref.Resource == secret && outdated(v.GetVersion())
	})
	s.keys.Drop(func(of name.Resource, key awsCredentials) bool { return of == secret && outdated(key.version) })
	if c.Kind != client.ChangeRetired {
		s.names.DropAll()
	}
}

// noteResult handles the outcome of an RPC, and returns how long the response may be cached. err is
// nil on success. If the cluster rejected the agent's token, noteResult drops all cached values
// immediately. It does not wait for the watch to report this, because the watched node may be hung.
func (s *secrets) noteResult(err error) time.Duration {
	loggedOut := s.cluster.DiscardToken(err) || errors.Is(err, client.ErrNoToken)
	if loggedOut {
		s.values.Drop(func(_ name.Reference, v *hizov1.RevealResponse) bool { return v != nil })
		s.keys.Drop(func(_ name.Resource, key awsCredentials) bool { return key.version != 0 })
		s.names.Drop(func(_ struct{}, names []listed) bool { return names != nil })
	}
	switch {
	case err != nil && !client.IsDenial(err):
		return keepAtLeast
	case s.watched.Load() && !loggedOut:
		return keepWatched
	}
	return keepUnwatched
}

// get returns those fields of a secret that the agent is allowed to read. The `followed` argument
// must be true if the agent will report to the cluster which version of this secret it uses.
func (s *secrets) get(ctx context.Context, ref name.Reference, followed bool) (*memo.Entry[*hizov1.RevealResponse], error) {
	<-s.tried
	return s.values.Get(ctx, ref, func() (*hizov1.RevealResponse, time.Duration, error) {
		got, err := inject.FetchWhole(s.baseCtx, s.cluster.Secrets(), inject.WholeRequest{
			Execution: s.execution, Secret: ref.Resource, Version: uint32(ref.Version), Consumer: followed,
		})
		return got, s.noteResult(err), err
	})
}

// refresh ensures that the next call to s.get returns freshly fetched data. Each secret is
// refreshed at most once per second, no matter how many processes request it.
func (s *secrets) refresh(ctx context.Context, ref name.Reference, followed bool) {
	asked := time.Now()
	if e, _ := s.get(ctx, ref, followed); e != nil && e.Began.Before(asked) &&
		values.Sleep(ctx, keepAtLeast-time.Since(e.Began)) {
		e.Drop()
	}
}

// list returns the secrets on which the agent's identity has the "inject" permission.
func (s *secrets) list(ctx context.Context) (*memo.Entry[[]listed], error) {
	<-s.tried
	return s.names.Get(ctx, struct{}{}, func() (all []listed, _ time.Duration, _ error) {
		for after := ""; ; {
			page, err := s.cluster.Secrets().ListInjectable(s.baseCtx, &hizov1.ListInjectableRequest{After: after})
			for _, item := range page.GetSecrets() {
				all = append(all, listed{item.GetVault() + "/" + item.GetPath(), item.GetVersion()})
			}
			if after = page.GetNext(); after == "" {
				return all, s.noteResult(err), err
			}
		}
	})
}
