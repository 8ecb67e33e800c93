package keys

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/schedule"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// rotationCheckInterval is how often the leader checks for due key rotations.
const rotationCheckInterval = time.Second

const (
	rewrapBatchSize = fsm.MaxRewraps // maximum data keys per rewrap record
	rewrapBytes     = 128 << 10      // maximum bytes per rewrap record
	// retireAfter is how long an old generation of a vault's key is kept once it is unused. Reads
	// that are still in progress may need it.
	retireAfter = 5 * time.Second
	// rewrapRetryInterval is the wait before retrying a vault whose remaining data keys could not
	// be unwrapped.
	rewrapRetryInterval = time.Minute
)

// rotator rotates the cluster's own keys during one leader term. It starts scheduled rotations and
// rotates vault keys.
//
// A vault key encrypts data keys, which in turn encrypt the secret values. After rotating a vault
// key, the rotator re-encrypts (rewraps) only the data keys.
//
// The root key and the nodes' shares are rotated by the `dealer` type instead, and certificates are
// renewed by the membership package.
//
// The replicated state records which rotations are due. The fields here are only an optimization,
// and a new leader starts without them.
type rotator struct {
	*Manager
	term *replica.Term

	cursor map[string]string    // position of the current scan for data keys to rewrap, by vault
	idle   map[string]time.Time // time at which the old key generations became unused, by vault
	stuck  map[string]stuckPass // last scan that could not rewrap any data key, by vault
	busy   bool                 // whether to run the next step without waiting
}

type stuckPass struct {
	to uint32 // key generation to which the scan tried to rewrap the data keys
	at time.Time
}

func (km *Manager) RunRotationTask(ctx context.Context, t *replica.Term) {
	r := rotator{
		Manager: km, term: t, cursor: make(map[string]string), idle: make(map[string]time.Time),
		stuck: make(map[string]stuckPass),
	}
	var looked time.Time
	km.replica.Reconcile(ctx, func() error {
		if km.Sealed() || !km.replica.Initialized() || !r.busy && time.Since(looked) < rotationCheckInterval {
			return nil
		}
		looked = time.Now()
		now := t.Now()
		var errs []error // collect errors, so that one failed rotation does not block the remaining rotations
		for _, k := range km.store.KeyRotations() {
			if err := r.step(ctx, k, now); err != nil {
				errs = append(errs, fmt.Errorf("rotate %s: %w", k.Name, err))
			}
		}
		errs = append(errs, r.commitKeyHolders(ctx), r.rewrap(ctx))
		return errors.Join(errs...)
	})
}

// NextKeyRotation returns the next scheduled rotation of k in Unix milliseconds, or 0 if k has no
// schedule.
func NextKeyRotation(k fsm.KeyRotation, after time.Time) (int64, error) {
	if k.Every == 0 && k.Cron == "" {
		return 0, nil
	}
	s, err := schedule.Parse(schedule.Spec{
		Every: time.Duration(k.Every) * time.Millisecond, Cron: k.Cron, Zone: k.Zone, Window: k.Window,
	})
	if err != nil {
		return 0, err
	}
	next, ok := s.Next(after)
	if !ok {
		return 0, fmt.Errorf("%w: it matches no date", schedule.ErrSpec)
	}
	return next.UnixMilli(), nil
}

// CheckRotatable returns an error if the key named by subject cannot be rotated now. The state
// machine repeats this check when it applies the rotation.
func (km *Manager) CheckRotatable(subject string) error {
	cl, ok := km.store.Cluster()
	if !ok {
		return replica.ErrNotInitialized
	}
	if cl.Deal == 0 && (subject == fsm.KeyNodeShares || subject == fsm.KeyRoot && len(km.store.Members()) > 1) {
		return replica.ErrNoNodeShares
	}
	return nil
}

// step starts a scheduled rotation that is due, or advances one that is in progress.
func (r *rotator) step(ctx context.Context, k fsm.KeyRotation, now time.Time) error {
	if k.Next != 0 && k.Next <= now.UnixMilli() {
		next, err := NextKeyRotation(k, now)
		if err != nil {
			return err
		}
		return r.beginScheduled(ctx, k, next)
	}
	if k.Due == 0 {
		return nil
	}
	vault, single := vaultOf(k.Name)
	switch {
	case k.Name == fsm.KeyCertificates:
		for _, m := range r.store.Members() {
			if replica.IsTrusted(m) && !issuedSince(m, k.Due) {
				return nil // not finished yet: package membership has not renewed this member's certificate
			}
		}
	case k.Name == fsm.KeyVaults, single:
		for _, v := range r.store.Vaults() {
			if single && v.Name != vault {
				continue
			}
			if err := r.rotateVaultKey(ctx, v, k.Due); err != nil {
				return err
			}
		}
	default:
		return nil
	}
	return r.recordProgress(ctx, fsm.KeyRotationBegin{Name: k.Name, Done: true}, "finished")
}

// vaultOf extracts NAME from a key name of the form "vault/NAME". It returns false for any other
// key name.
func vaultOf(subject string) (string, bool) {
	vault, ok := strings.CutPrefix(subject, "vault/")
	return vault, ok && vault != ""
}

// beginScheduled starts a rotation that is due. If the rotation cannot start now, it is skipped
// until its next scheduled time.
func (r *rotator) beginScheduled(ctx context.Context, k fsm.KeyRotation, next int64) error {
	body := fsm.KeyRotationBegin{Name: k.Name, Next: next}
	if k.Name == fsm.KeyKeyHolderShares {
		if waiting, _ := r.store.KeyHolderSets(); waiting == nil {
			offer, err := r.KeyHoldersBody(nil, 0)
			if err == nil {
				offer.Next = next
				_, err := r.term.Propose(ctx, &offer, rotationAudit(k.Name, "scheduled"))
				return err
			}
			r.log.Error("skipped a scheduled rotation of the key holder shares", "error", err)
		}
		body.Skip = true
		return r.recordProgress(ctx, body, "skipped")
	}
	if err := r.CheckRotatable(k.Name); err != nil {
		r.log.Error("skipped a scheduled key rotation", "subject", k.Name, "error", err)
		body.Skip = true
		return r.recordProgress(ctx, body, "skipped")
	}
	return r.recordProgress(ctx, body, "scheduled")
}

// recordProgress commits and audits a change in the status of a rotation.
func (r *rotator) recordProgress(ctx context.Context, body fsm.KeyRotationBegin, detail string) error {
	r.log.Info("key rotation", "subject", body.Name, "what", detail)
	_, err := r.term.Propose(ctx, &body, rotationAudit(body.Name, detail))
	return err
}

func rotationAudit(subject, detail string) fsm.Audit {
	return fsm.Audit{Action: "keys.rotate", Resource: subject, Decision: fsm.Allowed, Detail: detail}
}

// rotateVaultKey adds a new generation of a vault's key. It does nothing if a generation was
// already added after the rotation became due.
func (r *rotator) rotateVaultKey(ctx context.Context, v fsm.Vault, due int64) error {
	if newest, ok := r.store.Key(keyring.Vault(v.Name), v.Generation); ok && newest.Created >= due {
		return nil
	}
	body, err := r.VaultKeyBody(v.Name)
	if err != nil {
		return err
	}
	_, err = r.term.Propose(ctx, &body, fsm.Audit{
		Action: "vault.rotate-key", Resource: v.Name, Decision: fsm.Allowed, Detail: fmt.Sprintf("generation=%d",
			body.Key.Generation),
	})
	return err
}

// VaultKeyBody generates the next generation of a vault's key, and returns the record that adds it.
// The caller authorizes and proposes the record. The leader then rewraps the vault's data keys with
// the new generation.
func (km *Manager) VaultKeyBody(vault string) (fsm.KeyAdd, error) {
	ring, err := km.Keyring()
	if err != nil {
		return fsm.KeyAdd{}, err
	}
	purpose := keyring.Vault(vault)
	key, err := ring.Generate(purpose, km.store.KeyGeneration(purpose)+1)
	if err != nil {
		return fsm.KeyAdd{}, err
	}
	return fsm.KeyAdd{Key: ToStoredKey(key, km.store.Time())}, nil
}

// rewrap does a limited amount of work for the first vault that still has an old key generation. It
// either rewraps one batch of data keys, or deletes a generation that is no longer used.
func (r *rotator) rewrap(ctx context.Context) error {
	r.busy = false
	older := make(map[string][]fsm.WrappedKey)
	for _, k := range r.store.Keys() {
		if vault, ok := vaultOf(k.Purpose); ok && k.Generation < r.store.KeyGeneration(k.Purpose) {
			older[vault] = append(older[vault], k)
		}
	}
	for _, v := range r.store.Vaults() {
		live := uint64(0)
		for _, k := range older[v.Name] {
			live += k.Live
		}
		switch {
		case len(older[v.Name]) == 0:
			delete(r.idle, v.Name)
		case live > 0:
			delete(r.idle, v.Name)
			if s := r.stuck[v.Name]; s.to == v.Generation && time.Since(s.at) < rewrapRetryInterval {
				continue
			}
			return r.rewrapDataKeys(ctx, v)
		case r.idle[v.Name].IsZero():
			r.idle[v.Name] = r.cfg.Clock()
		case r.cfg.Clock().Sub(r.idle[v.Name]) >= retireAfter:
			return r.retireGeneration(ctx, older[v.Name][0])
		}
	}
	return nil
}

// rewrapDataKeys rewraps the next batch of a vault's data keys with the newest generation of its
// key.
func (r *rotator) rewrapDataKeys(ctx context.Context, v fsm.Vault) error {
	ring, err := r.Keyring()
	if err != nil {
		return err
	}
	cl, _ := r.store.Cluster()
	list, last := r.store.StaleData(v.Name, v.Generation, r.cursor[v.Name], rewrapBatchSize)
	r.cursor[v.Name] = last
	body := fsm.KeyRewrap{Vault: v.Name, Generation: v.Generation}
	size := 0
	var failed error
	for _, stale := range list {
		bind := envelope.Bind{Cluster: cl.ID, Vault: v.Name, Path: stale.Path, Version: uint64(stale.Version)}
		moved, err := envelope.Rewrap(ring, bind, envelope.Sealed(stale.Data), v.Generation)
		if err != nil {
			// Skip this data key. It remains readable, because the old generation of the vault's
			// key is not deleted while a data key uses it.
			failed = fmt.Errorf("a data key of vault %s cannot be moved from generation %d: %w", v.Name,
				stale.Data.Generation, err)
			continue
		}
		body.Items = append(body.Items, fsm.RewrappedKey{
			Path: stale.Path, Version: stale.Version, From: stale.Data.Generation, WrappedKey: moved.WrappedKey,
		})
		if size += len(stale.Path) + len(moved.WrappedKey) + 16; size > rewrapBytes {
			// the batch is full; restart the scan next time to find the remaining data keys
			r.cursor[v.Name] = ""
			break
		}
	}
	delete(r.stuck, v.Name)
	r.busy = true // run the next rewrap step without waiting
	if len(body.Items) == 0 {
		if last == "" {
			r.stuck[v.Name] = stuckPass{v.Generation, time.Now()}
		}
		return failed
	}
	if _, err := r.term.Propose(ctx, &body); err != nil {
		r.cursor[v.Name], r.busy = "", false
		return fmt.Errorf("rewrap data keys of vault %s: %w", v.Name, err)
	}
	return failed
}

// retireGeneration deletes an unused generation of a key. Other nodes keep that generation in
// memory until they restart or the root key is rotated.
func (r *rotator) retireGeneration(ctx context.Context, k fsm.WrappedKey) error {
	_, err := r.term.Propose(ctx, &fsm.KeyRetire{Purpose: k.Purpose, Generation: k.Generation}, fsm.Audit{
		Action: "keys.retire", Resource: k.Purpose, Decision: fsm.Allowed, Detail: fmt.Sprintf("generation=%d",
			k.Generation),
	})
	if err != nil {
		return fmt.Errorf("retire generation %d of %s: %w", k.Generation, k.Purpose, err)
	}
	if ring, err := r.Keyring(); err == nil {
		ring.Forget(k.Purpose, k.Generation)
	}
	r.log.Info("retired a key generation", "purpose", k.Purpose, "generation", k.Generation)
	return nil
}
