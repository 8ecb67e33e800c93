package agent

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// How long the agent caches a response.
const (
	keepWatched   = 15 * time.Minute // the watch ends it earlier, except where a policy reads the time
	keepUnwatched = 10 * time.Second
	keepAtLeast   = time.Second // a failure, or a value that a process wants anew
)

// secrets fetches secrets when a process asks for them, and keeps them in memory. One watch, opened at the agent's start, tells when
// they or the agent's rights change. So the first process that asks costs one call, and the others cost none.
type secrets struct {
	life      context.Context
	cluster   *client.Client
	execution string

	tried   chan struct{} // closed when the first watch has begun or failed
	watched atomic.Bool

	values memo[name.Reference, *hizov1.RevealResponse] // by secret and version, without a field
	names  memo[struct{}, []listed]
	keys   memo[name.Resource, awsCredentials]
}

// listed is a secret with a version.
type listed struct {
	Secret  string `json:"secret"`
	Version uint32 `json:"version"`
}

// watchSecrets returns secrets that work until ctx ends.
func watchSecrets(ctx context.Context, cluster *client.Client, execution string, log *slog.Logger) *secrets {
	s := &secrets{life: ctx, cluster: cluster, execution: execution, tried: make(chan struct{})}
	go s.watch(log)
	return s
}

func (s *secrets) watch(log *slog.Logger) {
	tried := sync.OnceFunc(func() { close(s.tried) })
	startOver := func(watched bool) {
		if before := s.watched.Swap(watched); before || watched {
			s.values.dropAll()
			s.names.dropAll()
			s.keys.dropAll()
		}
		tried()
	}
	cfg := client.WatchConfig{Injectable: true, Retry: func(error) { startOver(false) }}
	for pause := time.Second; ; pause = min(2*pause, time.Minute) {
		for change, err := range s.cluster.Watch(s.life, cfg) {
			switch change.Kind {
			case client.ChangeStart, client.ChangeReset:
				pause = time.Second
				startOver(true)
			case client.ChangePut, client.ChangePromoted, client.ChangeRetired, client.ChangeDeleted, client.ChangeUndeleted, client.ChangeDestroyed:
				s.changed(change)
			}
			if err != nil && s.life.Err() == nil {
				log.Warn("changes of secrets can't be watched: this is tried again", slog.Any("error", err))
			}
		}
		startOver(false)
		if !values.Sleep(s.life, pause) {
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
	s.values.drop(func(ref name.Reference, v *hizov1.RevealResponse) bool {
		return ref.Resource == secret && outdated(v.GetVersion())
	})
	s.keys.drop(func(of name.Resource, key awsCredentials) bool { return of == secret && outdated(key.version) })
	if c.Kind != client.ChangeRetired {
		s.names.dropAll()
	}
}

// keep returns how long a response may be cached.
func (s *secrets) keep(err error) time.Duration {
	switch {
	case err != nil && !refused(err):
		return keepAtLeast
	case s.watched.Load():
		return keepWatched
	}
	return keepUnwatched
}

// refused reports whether the cluster would give the same error again.
func refused(err error) bool {
	return statusOf(err) == http.StatusForbidden || statusOf(err) == http.StatusNotFound
}

// get returns the granted fields of a secret. followed says that the host reports which version it uses.
func (s *secrets) get(ctx context.Context, ref name.Reference, followed bool) (*entry[*hizov1.RevealResponse], error) {
	<-s.tried
	return s.values.get(ctx, ref, func() (*hizov1.RevealResponse, time.Duration, error) {
		got, err := inject.FetchWhole(s.life, s.cluster.Secrets(), inject.WholeRequest{
			Execution: s.execution, Secret: ref.Resource, Version: uint32(ref.Version), Consumer: followed,
		})
		return got, s.keep(err), err
	})
}

// refresh makes the next get return a response that is newer than this call. All processes together cause one call a second.
func (s *secrets) refresh(ctx context.Context, ref name.Reference, followed bool) {
	asked := time.Now()
	if e, _ := s.get(ctx, ref, followed); e != nil && e.began.Before(asked) && values.Sleep(ctx, keepAtLeast-time.Since(e.began)) {
		e.drop()
	}
}

// list names the secrets that the agent's identity may have.
func (s *secrets) list(ctx context.Context) (*entry[[]listed], error) {
	<-s.tried
	return s.names.get(ctx, struct{}{}, func() (all []listed, _ time.Duration, _ error) {
		for after := ""; ; {
			page, err := s.cluster.Secrets().ListInjectable(s.life, &hizov1.ListInjectableRequest{After: after})
			for _, item := range page.GetSecrets() {
				all = append(all, listed{item.GetVault() + "/" + item.GetPath(), item.GetVersion()})
			}
			if after = page.GetNext(); after == "" {
				return all, s.keep(err), err
			}
		}
	})
}
