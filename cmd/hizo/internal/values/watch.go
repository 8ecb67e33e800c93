package values

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/hizov1"
)

// watchSecrets is the maximum number of secrets in one watch.
const watchSecrets = 64

// refetchEvery is the longest time between two fetches. It limits how long the values stay in use
// if a watch fails to report a loss of access.
const refetchEvery = time.Hour

// refetchAfter returns how long to wait before fetching the values even though no watch has
// reported a change.
func (c *Cluster) refetchAfter() time.Duration {
	// If offline use is allowed, refetch after half of the offline period, because each fetch
	// restarts that period.
	wait := min(refetchEvery, cmp.Or(c.offline/2, refetchEvery))
	// The cluster does not store the job's own encrypted variables, so no watch reports their
	// expiry. If this machine's clock is ahead, the fetch still succeeds. The absolute value then
	// doubles the wait each time.
	for _, w := range c.job.Wants {
		if v, err := encryptedvar.Parse(w.Encrypted); err == nil {
			wait = min(wait, max(retryFirst, time.Until(time.Unix(v.Expires, 0)).Abs()))
		}
	}
	return wait
}

// stream merges the events of several watches: the watches on the secrets and the watch on the
// pipeline.
type stream struct {
	secrets []string
	changes chan watchEvent
	stop    context.CancelFunc
}

// watchEvent is a change, or the error that ended a watch.
type watchEvent struct {
	client.Change
	pipeline bool     // whether the event comes from the watch on the pipeline rather than on secrets
	secrets  []string // secrets that the event's watch covers
	err      error
}

// Await implements Source. Every watch begins by reporting the current secret versions, so no
// change between Fetch and the start of the watch is missed.
func (c *Cluster) Await(ctx context.Context) error {
	c.following = true
	secrets := slices.AppendSeq(slices.Collect(maps.Keys(c.have)), maps.Keys(c.pinned))
	slices.Sort(secrets)
	secrets = slices.Compact(secrets)
	if c.stream != nil && !slices.Equal(c.stream.secrets, secrets) {
		c.stopWatching()
	}
	var changes chan watchEvent
	var refetch <-chan time.Time
	if c.fetched && !c.job.Empty() { // a watch must not log in before the first Fetch has done so
		if c.stream == nil {
			c.stream = c.open(secrets)
		}
		changes, refetch = c.stream.changes, time.After(c.refetchAfter())
	}
	var leaseChanged <-chan struct{}
	if c.leases != nil {
		leaseChanged = c.leases.changed
	}
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-leaseChanged:
			return nil
		case <-refetch:
			return nil
		case t := <-changes:
			switch {
			case client.IsReason(t.err, hizov1.ReasonDiskFull):
				// While the cluster's disks are full, no watch can be opened, but secret versions
				// can still be destroyed. Return nil so that the caller fetches the values, which
				// is the only way to detect that.
				c.stopWatching()
				return nil
			case t.err != nil:
				c.stopWatching()
				return t.err
			case c.affectsValues(t):
				return nil
			}
		}
	}
}

func (c *Cluster) stopWatching() {
	if c.stream != nil {
		c.stream.stop()
		c.stream = nil
	}
}

// open starts the watches. They outlive the current Await call and run until the stream is stopped.
func (c *Cluster) open(secrets []string) *stream {
	ctx, stop := context.WithCancel(c.baseCtx)
	s := &stream{secrets: secrets, changes: make(chan watchEvent), stop: stop}
	for some := range slices.Chunk(secrets, watchSecrets) {
		go s.read(ctx, c.cluster, client.WatchConfig{Secrets: some})
	}
	// This watch also reports changes of the policies, so even a job without a pipeline needs it.
	go s.read(ctx, c.cluster, client.WatchConfig{Pipeline: true})
	return s
}

// needsPolling reports whether err means that no node accepts a watch, although a fetch may work.
func needsPolling(err error) bool {
	return client.IsReason(err, hizov1.ReasonOverloaded) || client.IsReason(err, hizov1.ReasonRateLimited) ||
		client.IsReason(err, hizov1.ReasonBehind)
}

// read forwards the changes of one watch. If the watch fails, or the nodes reject an attempt to
// reopen it, it forwards the error.
func (s *stream) read(ctx context.Context, cluster *client.Client, cfg client.WatchConfig) {
	broken := false // whether the stream has ended, and no other has begun since
	forward := func(change client.Change, err error) bool {
		broken = err != nil
		select {
		case s.changes <- watchEvent{change, cfg.Pipeline, cfg.Secrets, err}:
			return true
		case <-ctx.Done():
			return false
		}
	}
	cfg.Retry = func(err error) {
		// The end of a stream alone needs no polling, because another node may resume the watch.
		if client.IsReason(err, hizov1.ReasonDiskFull) || broken && needsPolling(err) {
			forward(client.Change{}, err)
		}
		broken = true
	}
	cluster.Watch(ctx, cfg)(forward)
}

// affectsValues reports whether the values may differ after a change.
func (c *Cluster) affectsValues(t watchEvent) bool {
	have, ours := c.have[t.Vault+"/"+t.Path]
	switch t.Kind {
	case client.ChangeStart, client.ChangeReset:
		if t.pipeline {
			return true // a pipeline has no version to compare, so assume that it changed since Fetch
		}
		for _, secret := range t.secrets {
			// The event lists only the current version of each secret. It does not show whether a
			// pinned version still exists, so treat a pinned secret as possibly changed.
			if t.Current[secret] != c.have[secret] || c.pinned[secret] {
				return true
			}
		}
	// A new version can push a pinned version out of the secret's history.
	case client.ChangePut, client.ChangePromoted:
		return ours && t.Version != have || c.pinned[t.Vault+"/"+t.Path]
	case client.ChangeRotation:
		return c.pinned[t.Vault+"/"+t.Path]
	case client.ChangeDeleted, client.ChangeUndeleted, client.ChangeDestroyed:
		return ours || c.pinned[t.Vault+"/"+t.Path]
	case client.ChangePipeline:
		return true
	}
	return false
}

// Uses implements Source. The first call registers this process as a consumer until Close.
func (c *Cluster) Uses(ctx context.Context, versions map[string]uint32) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	if c.consumer == nil {
		if len(versions) == 0 {
			return nil
		}
		c.consumer = c.cluster.Consumer(client.ConsumerConfig{ID: cmp.Or(c.job.ConsumerID, NewConsumerID())})
	}
	if err := c.consumer.Use(ctx, versions); err != nil {
		return err
	}
	if c.leave == nil {
		run, leave := context.WithCancel(context.WithoutCancel(ctx))
		c.leave, c.left = leave, make(chan struct{})
		go func() {
			defer close(c.left)
			// If Run fails, the cluster marks this consumer as stale, and rotations stop waiting
			// for it.
			_ = c.consumer.Run(run)
		}()
	}
	return nil
}

// Outdated implements Source.
func (c *Cluster) Outdated() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.consumer != nil && c.consumer.Outdated()
}

// Hold tells the cluster that this process uses the fetched values, so that rotations wait for the
// process. It normally returns `set` unchanged. If a secret has changed since Fetch, it fetches and
// returns the new values instead.
func (c *Cluster) Hold(ctx context.Context, set *Set) (*Set, error) {
	if err := c.Uses(ctx, set.Versions()); err != nil || !c.Outdated() {
		return set, err
	}
	set.Wipe()
	set, err := c.Fetch(ctx)
	if err != nil {
		return nil, err
	}
	return set, c.Uses(ctx, set.Versions())
}

// Close implements Source. Cancel the context of the Uses calls first.
func (c *Cluster) Close(ctx context.Context) error {
	c.end()
	var errs []error
	if c.leases != nil {
		errs = append(errs, c.leases.Close(ctx))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leave != nil {
		c.leave()
		select {
		case <-c.left:
		case <-ctx.Done():
			errs = append(errs, errors.New("could not unregister this consumer from the cluster"))
		}
	}
	return errors.Join(errs...)
}
