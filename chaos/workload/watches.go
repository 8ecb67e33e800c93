package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/history"
)

// marker is the path of the last secret that a run writes. Events arrive in order, so a watch that
// reports the marker has received all earlier events.
const marker = "marker"

// watchers returns the configuration of each watch, by name. A watch stays open from the start of
// the run until it has reported the write of the final secret (see marker).
func (w *Workload) watchers() map[string]client.WatchConfig {
	one := client.WatchConfig{Secrets: []string{Vault + "/" + marker}}
	for i := range min(2, w.Keys) {
		one.Secrets = append(one.Secrets, fmt.Sprintf("%s/k%d", Vault, i))
	}
	return map[string]client.WatchConfig{
		"watch-vault":   {Prefixes: []string{Vault + "/"}},
		"watch-again":   {Prefixes: []string{Vault + "/k"}, Secrets: []string{Vault + "/" + marker}},
		"watch-secrets": one,
	}
}

// StartWatches opens all watches, and returns once they are established. The returned function
// writes one final secret (see marker), and waits until every watch has reported that write. It
// returns a violation for each watch that fails to report it.
func (w *Workload) StartWatches(ctx context.Context) (finish func(context.Context) []string, err error) {
	ctx, stop := context.WithCancel(ctx)
	var all sync.WaitGroup
	ended := map[string]chan struct{}{}
	begun := make(chan struct{})
	for name, cfg := range w.watchers() {
		c := w.admin()
		done := make(chan struct{})
		ended[name] = done
		all.Go(func() {
			defer c.Close()
			w.follow(ctx, c, name, cfg, begun, done)
		})
	}
	for range ended {
		select {
		case <-begun:
		case <-time.After(30 * time.Second):
			stop()
			return nil, errors.New("the watches did not begin")
		}
	}
	return func(ctx context.Context) (violations []string) {
		defer all.Wait()
		defer stop()
		c := w.admin()
		defer c.Close()
		// Write the marker secret, and then read it back. The run exports the audit log only up to
		// the last read, so this read ensures that the export includes the write.
		put := w.Record.Begin(history.Event{
			Client: "watch", Principal: asAdmin, Kind: history.Put, Key: Vault + "/" + marker, Value: marker,
		})
		response, err := c.Secrets().Put(ctx, &hizov1.PutRequest{
			Vault: Vault, Path: marker, Fields: map[string][]byte{"v": []byte(marker)},
		})
		put = outcome(put, err)
		put.Version = response.GetVersion()
		w.Record.End(put)
		if err != nil {
			return []string{fmt.Sprintf("liveness: the last put: %v", err)}
		}
		w.reveal(ctx, c, history.Event{
			Client: "watch", Principal: asAdmin, Kind: history.Reveal, Key: Vault + "/" + marker,
		}, marker)
		for name, done := range ended {
			select {
			case <-done:
			case <-ctx.Done():
				violations = append(violations, fmt.Sprintf("watch: %s did not tell the last put in time", name))
			}
		}
		return violations
	}, nil
}

// about returns a watch's filter list: secret names, and prefixes ending in "*".
func about(cfg client.WatchConfig) string {
	list := slices.Clone(cfg.Secrets)
	for _, p := range cfg.Prefixes {
		list = append(list, p+"*")
	}
	return strings.Join(list, " ")
}

// follow records the events of one watch. The watch may repeat events after it resumes from its
// cursor.
func (w *Workload) follow(
	ctx context.Context, c *client.Client, name string, cfg client.WatchConfig, begun, done chan struct{},
) {
	note := func(e history.Event) {
		e.Client, e.Outcome = name, history.OK
		w.Record.End(w.Record.Begin(e))
	}
	cfg.Retry = func(error) { note(history.Event{Kind: history.WatchAgain}) }
	for change, err := range c.Watch(ctx, cfg) {
		if err != nil {
			if ctx.Err() == nil {
				note(history.Event{Kind: history.WatchEnd, Reason: "OTHER: " + err.Error()})
			}
			return
		}
		switch change.Kind {
		case client.ChangeStart:
			note(history.Event{Kind: history.WatchStart, Value: about(cfg)})
			select {
			case begun <- struct{}{}:
			case <-ctx.Done():
			}
		case client.ChangeReset:
			note(history.Event{Kind: history.WatchReset})
		case client.ChangePut, client.ChangePromoted:
			note(history.Event{Kind: history.Told, Key: change.Vault + "/" + change.Path, Version: change.Version})
			if change.Path == marker {
				close(done)
				return
			}
		}
	}
}
