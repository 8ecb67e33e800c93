package agent

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/aesgcm"
	"github.com/hizo/hizo/crypto/secret"
)

// The cache file consists of cacheMagic, followed by the `stored` struct as JSON, encrypted with
// AES-256-GCM. The additional authenticated data is cacheDomain and the cache's scope. The key file
// holds 32 random bytes in hex.
//
// The scope is a hash of the cluster's CA certificate and of the agent's request for values. An
// agent with a different configuration therefore cannot read the cache.
//
// Anyone who can read both the cache file and the key file, such as root or the agent's user, can
// read the values. Encryption helps only if the cache file leaks alone, for example in a backup or
// on a discarded disk. Setting the clock back extends the cache's lifetime.
const (
	cacheMagic  = "hizo-agent-cache-1\n"
	cacheDomain = "hizo/agent-cache/v1"
	maxCache    = 64 << 20
)

// cache keeps the newest values on disk, encrypted.
type cache struct {
	CacheConfig
	key   []byte // nil while the disk is too full to create the key file
	scope []byte
	now   func() time.Time
}

// stored is the plaintext of the cache file.
type stored struct {
	Fetched int64         `json:"fetched"` // Unix seconds
	Expires int64         `json:"expires"`
	Values  []storedValue `json:"values"`
	Missing []string      `json:"missing,omitempty"` // variables whose values are not in the cache
}

type storedValue struct {
	Name    string `json:"name"`
	Value   []byte `json:"value"`
	Secret  string `json:"secret,omitempty"`
	Version uint32 `json:"version,omitempty"`
	Pinned  bool   `json:"pinned,omitempty"`

	Parts []storedValue `json:"parts,omitempty"`
}

func toStored(v values.Value) storedValue {
	s := storedValue{Name: v.Name, Value: v.Bytes.Reveal(), Secret: v.Secret, Version: v.Version, Pinned: v.Pinned}
	for _, part := range v.Parts {
		s.Parts = append(s.Parts, toStored(part))
	}
	return s
}

func (s storedValue) value() values.Value {
	v := values.Value{Name: s.Name, Bytes: secret.New(s.Value), Secret: s.Secret, Version: s.Version, Pinned: s.Pinned}
	for _, part := range s.Parts {
		v.Parts = append(v.Parts, part.value())
	}
	return v
}

// Errors of the cache.
var (
	errNoCache      = errors.New("nothing is cached")
	errCacheExpired = errors.New("the cached values are too old")
	errCacheCorrupt = errors.New("the cache file can't be decrypted: it was changed, or written with another key or for another configuration")
)

// openCache reads the key file, or creates it if it is missing.
func openCache(cfg CacheConfig, job values.Job, ca []byte) (*cache, error) {
	key, err := cacheKey(cfg.KeyFile)
	if err != nil && !isDiskFull(err) {
		return nil, fmt.Errorf("cache: key: %w", err)
	}
	// Compute the cache's scope, a hash that binds the cache to this configuration. It covers the
	// CA certificate and the request for values. It excludes job.Execution, which only names the
	// agent in the audit log.
	job.Execution = ""
	asked, err := json.Marshal(job)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(aad.Tuple(cacheDomain+"/scope", ca, asked))
	return &cache{CacheConfig: cfg, key: key, scope: sum[:], now: time.Now}, nil
}

const keySize = 32

func cacheKey(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err == nil {
		key := make([]byte, keySize)
		rand.Read(key) // rand.Read never returns an error
		_, err = f.WriteString(hex.EncodeToString(key) + "\n")
		if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
			_ = os.Remove(path) // an incomplete key would stop the next start too
			return nil, err
		}
		return key, nil
	}
	if !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	st, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if st.Mode().Perm()&0o077 != 0 {
		return nil, fmt.Errorf("others can read %s (mode %04o): remove the file, and the agent generates a new key",
			path, st.Mode().Perm())
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	key, err := hex.DecodeString(string(bytes.TrimSpace(text)))
	if err != nil || len(key) != keySize {
		return nil, fmt.Errorf("%s holds no key: remove the file, and the agent generates a new key", path)
	}
	return key, nil
}

func (c *cache) aad() []byte { return aad.Tuple(cacheDomain, c.scope) }

// store replaces the cached values. If the pipeline does not allow offline use, store deletes the
// cache file instead.
func (c *cache) store(set *values.Set) error {
	most := set.Offline
	if age := time.Duration(c.MaxAge); age > 0 {
		most = min(most, age)
	}
	if most <= 0 {
		return c.drop()
	}
	if c.key == nil {
		var err error
		if c.key, err = cacheKey(c.KeyFile); err != nil {
			return errors.Join(err, c.drop())
		}
	}
	now := c.now()
	s := stored{Fetched: now.Unix(), Expires: now.Add(most).Unix(), Missing: slices.Clone(set.Unavailable)}
	for _, v := range set.Values {
		if v.Leased { // do not cache leased credentials, which are revoked when the agent exits
			s.Missing = append(s.Missing, v.Name)
		} else {
			s.Values = append(s.Values, toStored(v))
		}
	}
	plain, err := json.Marshal(s)
	if err != nil {
		return err
	}
	defer clear(plain)
	cipher, err := aesgcm.New(c.key)
	if err != nil {
		return err
	}
	if err := atomicfile.Write(c.File, append([]byte(cacheMagic), cipher.Seal(plain, c.aad())...)); err != nil {
		return errors.Join(err, c.drop()) // the old file may hold values that the job has lost
	}
	return nil
}

// load returns the cached values and the time until which they may be used.
func (c *cache) load() (*values.Set, time.Time, error) {
	if c.key == nil {
		return nil, time.Time{}, errNoCache
	}
	f, err := os.Open(c.File)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, time.Time{}, errNoCache
	}
	if err != nil {
		return nil, time.Time{}, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxCache))
	if err != nil {
		return nil, time.Time{}, err
	}
	return c.decode(b)
}

func (c *cache) decode(b []byte) (*values.Set, time.Time, error) {
	sealed, ok := bytes.CutPrefix(b, []byte(cacheMagic))
	if !ok {
		return nil, time.Time{}, errCacheCorrupt
	}
	cipher, err := aesgcm.New(c.key)
	if err != nil {
		return nil, time.Time{}, err
	}
	plain, err := cipher.Open(sealed, c.aad())
	if err != nil {
		return nil, time.Time{}, errCacheCorrupt
	}
	defer clear(plain)
	var s stored
	if err := json.Unmarshal(plain, &s); err != nil {
		return nil, time.Time{}, errCacheCorrupt
	}
	now, expires := c.now(), time.Unix(s.Expires, 0)
	// Treat the cache as expired also if its fetch time is in the future. The clock must have been
	// set back, so the age of the values is unknown.
	if !now.Before(expires) || now.Add(time.Minute).Before(time.Unix(s.Fetched, 0)) {
		return nil, time.Time{}, errors.Join(errCacheExpired, c.drop())
	}
	set := &values.Set{Offline: time.Duration(s.Expires-s.Fetched) * time.Second, Unavailable: s.Missing}
	for _, v := range s.Values {
		set.Values = append(set.Values, v.value())
	}
	return set, expires, nil
}

// drop deletes the cache file.
func (c *cache) drop() error {
	if err := os.Remove(c.File); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// loadCache returns the cached values and their expiry, after a fetch has failed with fetchErr. If
// that fetch was partial, its values replace those of an existing cache, which may have been
// removed or destroyed since. They never create a cache, so a first start needs all values.
func (a *Agent) loadCache(fetchErr error) (*values.Set, time.Time, error) {
	if a.cache == nil {
		return nil, time.Time{}, errNoCache
	}
	set, until, err := a.cache.load()
	partial, ok := errors.AsType[*values.PartialError](fetchErr)
	if err != nil || !ok {
		return set, until, err
	}
	set.Wipe()
	if err := a.updateCache(partial.Set); err != nil {
		return nil, time.Time{}, err
	}
	return a.cache.load()
}

// updateCache writes new values to the disk cache. If the cluster has denied access to the values,
// it removes the cache instead.
func (a *Agent) updateCache(set *values.Set) error {
	if a.cache == nil {
		return nil
	}
	if set.Offline == 0 && set.Denied == nil {
		a.log.Warn("nothing is cached: the pipeline does not allow it (hizo pipeline set --offline)")
	}
	if err := a.cache.store(set); err != nil {
		return fmt.Errorf("cannot cache the values: %w", err)
	}
	return nil
}

// keepCache applies each set of values to the cache, until ctx is done and no set is waiting. It is
// the cache's only writer after startup, so an older write never overtakes a removal.
func (a *Agent) keepCache(ctx context.Context, sets <-chan *values.Set) {
	retry := values.Backoff{First: a.retry.First}
	var denied *values.Set
	for ctx.Err() == nil || len(sets) > 0 {
		set := denied
		select {
		case set = <-sets:
			retry.Reset()
		case <-retry.Due:
		case <-ctx.Done():
			continue
		}
		err := a.updateCache(set)
		a.logFailure(err)
		if err != nil && set.Denied != nil { // retry only a removal: a later write would extend the expiry
			denied = set
			retry.Failed()
		}
	}
}
