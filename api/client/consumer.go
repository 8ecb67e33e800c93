package client

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/hizo/hizo/api/hizov1"
)

// DefaultConsumerTTL is the time without a heartbeat after which a consumer goes stale.
const DefaultConsumerTTL = 5 * time.Minute

// ConsumerConfig of a Consumer.
type ConsumerConfig struct {
	ID  string        // id of this process, unique for its identity; "": a random one
	TTL time.Duration // 0: DefaultConsumerTTL; whole seconds, 10 s to 24 h
}

// Consumer tells the cluster which versions this process uses, so that rotations wait for it. It is safe for concurrent
// use.
type Consumer struct {
	c   *Client
	id  string
	ttl time.Duration

	mu         sync.Mutex // held during calls, so that they reach the cluster in order
	uses       map[string]uint32
	registered bool
	outdated   bool
}

// Consumer makes a Consumer. The first Use registers it with the cluster.
func (c *Client) Consumer(cfg ConsumerConfig) *Consumer {
	k := &Consumer{c: c, id: cfg.ID, ttl: orDefault(cfg.TTL, DefaultConsumerTTL)}
	if k.id == "" {
		k.id = uuid.NewString()
	}
	return k
}

// ID returns the id of this process in the list of consumers.
func (k *Consumer) ID() string { return k.id }

// Use tells the cluster which version of which secrets ("ml/db") this process uses from now on. versions replaces all earlier
// ones. Version 0 means that the process waits for its first version. When Use returns nil, the report is committed.
func (k *Consumer) Use(ctx context.Context, versions map[string]uint32) error {
	if len(versions) == 0 {
		return k.Leave(ctx)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	changed, same := make(map[string]uint32), len(versions) == len(k.uses)
	for secret, version := range versions {
		before, known := k.uses[secret]
		same = same && known
		if !known || before != version {
			changed[secret] = version
		}
	}
	switch {
	case !k.registered || !same:
		return k.register(ctx, versions)
	case len(changed) == 0:
		return nil
	}
	uses, err := consumerUses(changed)
	if err != nil {
		return err
	}
	_, err = k.c.Watches().AckConsumer(ctx, &hizov1.AckConsumerRequest{Id: k.id, Uses: uses})
	if IsReason(err, hizov1.ReasonNotFound) { // the cluster has removed it after a long silence
		return k.register(ctx, versions)
	}
	if err == nil {
		k.uses = maps.Clone(versions)
	}
	return err
}

// Outdated reports whether one of the versions was no longer current when Use registered the consumer. A rotation may have ended that
// value before it knew of the consumer. Fetch the values once more then: rotations know of the consumer from now on.
func (k *Consumer) Outdated() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.outdated
}

// register registers the consumer with all its versions. k.mu is held.
func (k *Consumer) register(ctx context.Context, versions map[string]uint32) error {
	uses, err := consumerUses(versions)
	if err != nil {
		return err
	}
	answer, err := k.c.Watches().RegisterConsumer(ctx, &hizov1.RegisterConsumerRequest{
		Id: k.id, TtlSeconds: int64(k.ttl / time.Second), Uses: uses,
	})
	if err == nil {
		k.uses, k.registered, k.outdated = maps.Clone(versions), true, answer.GetOutdated()
	}
	return err
}

func consumerUses(versions map[string]uint32) ([]*hizov1.ConsumerUse, error) {
	var uses []*hizov1.ConsumerUse
	for secret, version := range versions {
		vault, path, ok := strings.Cut(secret, "/")
		if !ok {
			return nil, fmt.Errorf("%q is not the name of a secret: write VAULT/PATH", secret)
		}
		uses = append(uses, &hizov1.ConsumerUse{Vault: vault, Path: path, Version: version})
	}
	return uses, nil
}

// Run sends at least three heartbeats in each TTL until ctx ends, and then leaves. It logs failures and tries again. If no
// heartbeat arrives, the consumer goes stale, and rotations no longer wait for it.
func (k *Consumer) Run(ctx context.Context) error {
	defer func() {
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), k.c.cfg.AttemptTimeout)
		defer cancel()
		if err := k.Leave(last); err != nil {
			k.c.cfg.Logger.Warn("the consumer could not be unregistered; it goes stale by itself", "consumer", k.id, "error", err)
		}
	}()
	for {
		// A random pause, so that consumers that were started together do not send their heartbeats together.
		timer := time.NewTimer(k.ttl/4 + rand.N(k.ttl/12))
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return context.Cause(ctx)
		}
		if err := k.beat(ctx); err != nil && ctx.Err() == nil {
			k.c.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "a heartbeat failed, the next one follows", slog.String("consumer", k.id), slog.Any("error", err))
		}
	}
}

func (k *Consumer) beat(ctx context.Context) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.registered {
		return nil
	}
	_, err := k.c.Watches().AckConsumer(ctx, &hizov1.AckConsumerRequest{Id: k.id})
	if IsReason(err, hizov1.ReasonNotFound) {
		return k.register(ctx, k.uses)
	}
	return err
}

// Leave removes this process from the list of consumers.
func (k *Consumer) Leave(ctx context.Context) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.registered {
		return nil
	}
	_, err := k.c.Watches().LeaveConsumer(ctx, &hizov1.LeaveConsumerRequest{Id: k.id})
	if err == nil || IsReason(err, hizov1.ReasonNotFound) {
		k.registered, k.uses = false, nil
		return nil
	}
	return err
}
