package auth

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/crypto/argon2"
	"golang.org/x/text/unicode/norm"

	"github.com/hizo/hizo/transport/limit"
)

// Minimum and maximum length of a password, in bytes.
const (
	MinPassword = 12
	MaxPassword = 1024
)

// Params are the cost parameters of argon2id (RFC 9106).
type Params struct {
	Memory  uint32 // memory cost in KiB
	Time    uint32 // number of passes over the memory
	Threads uint8
}

// DefaultParams follow the second recommended option of RFC 9106, section 4, but use only one
// thread. Changing the parameters does not invalidate stored password hashes.
var DefaultParams = Params{Memory: 64 << 10, Time: 3, Threads: 1}

// Limits for the parameters of a stored hash. They are checked before the hash is computed.
const (
	maxMemory  = 1 << 20 // memory cost in KiB
	maxTime    = 16
	maxThreads = 16
	saltBytes  = 16
	keyBytes   = 32
)

var (
	// ErrWeakPassword is wrapped by every error that CheckPassword returns.
	ErrWeakPassword = errors.New("password rejected")
	// ErrBusy means that too many passwords are being checked already.
	ErrBusy = errors.New("too many passwords are being checked at once: try again in a moment")
	// ErrPasswordHash means that a stored hash cannot be read.
	ErrPasswordHash = errors.New("malformed password hash")
)

// CheckPassword checks a new password. It has to be long enough, must not be the user's name or one
// repeated character, and must not contain control characters.
func CheckPassword(user string, password []byte) error {
	reject := func(format string, args ...any) error {
		return fmt.Errorf("%w: %s", ErrWeakPassword, fmt.Sprintf(format, args...))
	}
	switch {
	case len(password) < MinPassword:
		return reject("use at least %d characters", MinPassword)
	case len(password) > MaxPassword:
		return reject("use at most %d bytes", MaxPassword)
	case !utf8.Valid(password):
		return reject("it is not valid UTF-8")
	}
	distinct := make(map[rune]struct{})
	for _, r := range string(password) {
		if unicode.IsControl(r) {
			return reject("it holds a control character, perhaps a newline at its end")
		}
		distinct[r] = struct{}{}
	}
	if len(distinct) < 5 {
		return reject("use at least 5 different characters")
	}
	lower, userLower := strings.ToLower(string(password)), strings.ToLower(user)
	if userLower != "" && strings.Trim(strings.ReplaceAll(lower, userLower, ""), " -_.") == "" {
		return reject("it is the user name")
	}
	return nil
}

// Hasher hashes and verifies passwords. It limits the number of concurrent hashes, because each
// needs Params.Memory KiB of memory and one CPU core. Logins and password changes have separate
// limits, so that a flood of password changes cannot block logins.
type Hasher struct {
	params  Params
	logins  hashQueue
	changes hashQueue

	throttled      *limit.Pool   // limits the queued and running VerifyThrottled calls
	throttledSlots chan struct{} // semaphore that limits how many VerifyThrottled calls hash at once
	// dummy is the hash that is checked when the user does not exist, so that response times do not
	// reveal which users exist.
	dummy phc
	key   func(password, salt []byte, p Params, length uint32) []byte
}

// hashQueue limits how many password hashes may run and how many may wait.
type hashQueue struct {
	slots chan struct{} // semaphore, held while hashing
	queue chan struct{} // semaphore, held while waiting and while hashing
}

func newHashQueue(slots int) hashQueue {
	return hashQueue{slots: make(chan struct{}, slots), queue: make(chan struct{}, slots*(1+waitersPerSlot))}
}

// changeConcurrency is the number of concurrent hashes for password changes.
const changeConcurrency = 1

// perNetwork is how many VerifyThrottled calls from one client network may be waiting or running at
// once.
const perNetwork = 2

// waitersPerSlot is the length of the wait queue per concurrent hash. When the queue is full, calls
// get ErrBusy.
const waitersPerSlot = 16

// NewHasher returns a Hasher. The concurrency argument limits how many login hashes it computes at
// once. One additional hash may run for password changes.
func NewHasher(p Params, concurrency int) (*Hasher, error) {
	if err := p.check(); err != nil {
		return nil, err
	}
	if concurrency < 1 {
		return nil, errors.New("password hashing needs a concurrency of at least 1")
	}
	h := &Hasher{
		params:  p,
		logins:  newHashQueue(concurrency),
		changes: newHashQueue(changeConcurrency),

		throttled:      limit.NewPool(waitersPerSlot, perNetwork),
		throttledSlots: make(chan struct{}, max(1, concurrency/2)),
		key:            argon2id,
	}
	h.dummy = phc{params: p, salt: random(saltBytes), key: random(keyBytes)}
	return h, nil
}

func (p Params) check() error {
	if p.Memory < 8*uint32(p.Threads) || p.Memory > maxMemory || p.Time < 1 || p.Time > maxTime || p.Threads < 1 ||
		p.Threads > maxThreads {
		return fmt.Errorf("argon2id parameters out of range: memory %d KiB, time %d, threads %d", p.Memory,
			p.Time, p.Threads)
	}
	return nil
}

func argon2id(password, salt []byte, p Params, length uint32) []byte {
	size := uint64(p.Memory) << 10
	// Free unused memory first, to keep the peak memory use low during the hash.
	releaseMemory(size)
	defer releaseMemory(size)
	return argon2.IDKey(password, salt, p.Time, p.Memory, p.Threads, length)
}

// releaseMemory runs the garbage collector and returns unused memory to the kernel. Without this,
// argon2's large allocation would double the collector's heap target. The `size` argument is the
// memory cost of one password hash, in bytes. If the heap is large, releaseMemory does nothing,
// because collecting would take longer than hashing.
func releaseMemory(size uint64) {
	scanned := []metrics.Sample{{Name: "/gc/scan/heap:bytes"}}
	if metrics.Read(scanned); scanned[0].Value.Uint64() < 2*size {
		debug.FreeOSMemory()
	}
}

// Hash hashes a password with argon2id, and returns the hash in PHC string format. The caller must
// have validated the password with CheckPassword.
func (h *Hasher) Hash(ctx context.Context, password []byte) (string, error) {
	out := phc{params: h.params, salt: random(saltBytes)}
	var err error
	out.key, err = h.derive(ctx, h.changes, password, out, keyBytes)
	if err != nil {
		return "", err
	}
	return out.String(), nil
}

// Verify reports whether the password matches the hash. For a user who does not exist or has no
// password, pass an empty hash. Verify then does the same work and returns false. If the error is
// ErrBusy or a context error, the password was not checked.
func (h *Hasher) Verify(ctx context.Context, hash string, password []byte) (bool, error) {
	return h.verify(ctx, h.logins, hash, password)
}

// VerifyThrottled is like Verify, but for clients whose network has had no recent successful login.
// Together, these clients may use at most half of the hashing capacity, so that password guessing
// cannot delay other logins. Each network may queue only a few calls.
func (h *Hasher) VerifyThrottled(ctx context.Context, from limit.Client, hash string, password []byte) (bool, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	slot, ok := h.throttled.Take(from, 1, func() { cancel(ErrBusy) })
	if !ok {
		return false, ErrBusy
	}
	defer slot.Release()
	select {
	case h.throttledSlots <- struct{}{}:
		defer func() { <-h.throttledSlots }()
	case <-ctx.Done():
		return false, context.Cause(ctx)
	}
	return h.Verify(ctx, hash, password)
}

// VerifyForChange is like Verify, for checking the current password during a password change. It
// does not use the hashing slots that are reserved for logins.
func (h *Hasher) VerifyForChange(ctx context.Context, hash string, password []byte) (bool, error) {
	return h.verify(ctx, h.changes, hash, password)
}

func (h *Hasher) verify(ctx context.Context, l hashQueue, hash string, password []byte) (bool, error) {
	want, known := h.dummy, hash != ""
	if known {
		var err error
		if want, err = parsePHC(hash); err != nil {
			return false, err
		}
	}
	// returning early is safe: the timing is the same for known and unknown users
	if len(password) > MaxPassword {
		return false, nil
	}
	got, err := h.derive(ctx, l, password, want, uint32(len(want.key)))
	if err != nil {
		return false, err
	}
	return subtle.ConstantTimeCompare(got, want.key) == 1 && known, nil
}

func (h *Hasher) derive(ctx context.Context, l hashQueue, password []byte, p phc, length uint32) ([]byte, error) {
	select {
	case l.queue <- struct{}{}:
		defer func() { <-l.queue }()
	default:
		return nil, ErrBusy
	}
	select {
	case l.slots <- struct{}{}:
		defer func() { <-l.slots }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	// Normalize the password to Unicode NFC, because keyboards may encode the same text differently
	// (RFC 8265, section 4.2.2). NFC at most triples the length (UAX #15), so Append never
	// reallocates the buffer and `clear` wipes the only copy made here.
	normal := norm.NFC.Append(make([]byte, 0, 3*len(password)), password...)
	defer clear(normal)
	return h.key(normal, p.salt, p.params, length), nil
}

func random(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}

// phc is a password hash in PHC string format: $argon2id$v=19$m=65536,t=3,p=1$salt$key, with
// unpadded base64.
type phc struct {
	params Params
	salt   []byte
	key    []byte
}

func (p phc) String() string {
	b64 := base64.RawStdEncoding
	return fmt.Sprintf("$argon2id$v=%d$m=%d,t=%d,p=%d$%s$%s", argon2.Version,
		p.params.Memory, p.params.Time, p.params.Threads, b64.EncodeToString(p.salt), b64.EncodeToString(p.key))
}

func parsePHC(s string) (phc, error) {
	parts := strings.Split(s, "$")
	if len(s) > 512 || len(parts) != 6 {
		return phc{}, ErrPasswordHash
	}
	var p phc
	_, err := fmt.Sscanf(parts[3], "m=%d,t=%d,p=%d", &p.params.Memory, &p.params.Time, &p.params.Threads)
	if err != nil {
		return phc{}, ErrPasswordHash
	}
	if err := p.params.check(); err != nil {
		return phc{}, fmt.Errorf("%w: %w", ErrPasswordHash, err)
	}
	b64 := base64.RawStdEncoding.Strict()
	var err1, err2 error
	p.salt, err1 = b64.DecodeString(parts[4])
	p.key, err2 = b64.DecodeString(parts[5])
	if err1 != nil || err2 != nil || len(p.salt) < 8 || len(p.salt) > 64 || len(p.key) < 16 || len(p.key) > 64 {
		return phc{}, ErrPasswordHash
	}
	// Requiring the canonical form checks the algorithm and its version. It also rejects what the
	// decoders above tolerate, such as leading zeros and newlines.
	if p.String() != s {
		return phc{}, ErrPasswordHash
	}
	return p, nil
}
