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

// DefaultConsumerTTL is the default for ConsumerConfig.TTL. A secret rotation waits for each
// consumer of the old version, but stops waiting for one that has sent no heartbeat within its TTL.
const DefaultConsumerTTL = 5 * time.Minute

// ConsumerConfig configures a Consumer.
type ConsumerConfig struct {
	// unique per user or workload; up to 128 characters of [A-Za-z0-9._-]; default: a random UUID
	ID  string
	TTL time.Duration // whole seconds, from 10 s to 24 h; default: DefaultConsumerTTL
}

// Consumer tells the cluster which secret versions this process uses, so that rotations wait for
// the process before they retire those versions. It is safe for concurrent use.
type Consumer struct {
	c   *Client
	id  string
	ttl time.Duration

	mu         sync.Mutex // held during RPCs, so that they reach the cluster in order
	uses       map[string]uint32
	registered bool
	outdated   bool
}

// Consumer returns a Consumer without contacting the cluster. The first call to Consumer.Use
// validates cfg and registers the consumer. Call Consumer.Run to send heartbeats.
func (c *Client) Consumer(cfg ConsumerConfig) *Consumer {
	k := &Consumer{c: c, id: cfg.ID, ttl: orDefault(cfg.TTL, DefaultConsumerTTL)}
	if k.id == "" {
		k.id = uuid.NewString()
	}
	return k
}

// Use reports the secret versions that this process now uses, keyed by "VAULT/PATH". Each call
// replaces the previous report, and an empty map is equivalent to Leave. Version 0 means that the
// process has not received the secret yet. A nil error means that the cluster has committed the
// report.
//
// It returns an error for a name without "/", and the errors of Client.Invoke. hizov1.ReasonInvalid
// means a malformed ID or name, a TTL out of range, or too many secrets.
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
	if IsReason(err, hizov1.ReasonNotFound) { // the cluster removed the consumer after too many missed heartbeats
		return k.register(ctx, versions)
	}
	if err == nil {
		k.uses = maps.Clone(versions)
	}
	return err
}

// Outdated reports whether any secret version in use was already out of date when the consumer last
// registered. If so, fetch the secrets again, because a rotation may have revoked the old values.
func (k *Consumer) Outdated() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.outdated
}

// register registers the consumer with the secret versions that it uses. The caller must hold k.mu.
func (k *Consumer) register(ctx context.Context, versions map[string]uint32) error {
	uses, err := consumerUses(versions)
	if err != nil {
		return err
	}
	resp, err := k.c.Watches().RegisterConsumer(ctx, &hizov1.RegisterConsumerRequest{
		Id: k.id, TtlSeconds: int64(k.ttl / time.Second), Uses: uses,
	})
	if err == nil {
		k.uses, k.registered, k.outdated = maps.Clone(versions), true, resp.GetOutdated()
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

// Run sends at least three heartbeats per TTL, so that secret rotations keep waiting for this
// consumer. Failures are only logged. When ctx is done, Run calls Leave with a timeout of
// Config.ConnectTimeout, and returns context.Cause(ctx).
func (k *Consumer) Run(ctx context.Context) error {
	defer func() {
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), k.c.cfg.ConnectTimeout)
		defer cancel()
		if err := k.Leave(last); err != nil {
			k.c.cfg.Logger.Warn("the consumer could not be unregistered; it goes stale by itself", "consumer",
				k.id, "error", err)
		}
	}()
	// Add jitter, so that consumers that started together do not send their heartbeats together.
	for sleep(ctx, k.ttl/4+rand.N(k.ttl/12)) {
		if err := k.sendHeartbeat(ctx); err != nil && ctx.Err() == nil {
			k.c.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "a heartbeat failed, the next one follows",
				slog.String("consumer", k.id), slog.Any("error", err))
		}
	}
	return context.Cause(ctx)
}

func (k *Consumer) sendHeartbeat(ctx context.Context) error {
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

// Leave unregisters the consumer. It does nothing if the consumer is not registered. It returns the
// errors of Client.Invoke.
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
