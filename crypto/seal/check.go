package seal

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// CheckCallers is the number of concurrent calls that Check makes.
const CheckCallers = 16

// Report is the result of a successful Check.
type Report struct {
	Wrapping       string // algorithm with which the device encrypts data: "HMAC-SHA-256" or "AES-256-GCM"
	Signs, Unwraps Speed
}

// Speed is a throughput in operations per second, including the verification of each result.
type Speed struct {
	Alone      float64 // rate with one call at a time
	Concurrent float64 // rate with CheckCallers concurrent calls
}

// Check runs every seal operation that a node needs, verifies the results, and measures throughput.
// Each of the four measurements runs for at least the given duration. Check stops at the first
// error or wrong result, or when ctx is done.
//
// Check creates and destroys keys, and may leave some behind after an error. So pass a seal that no
// node uses, and remove its keys afterward.
func Check(ctx context.Context, s Seal, measure time.Duration) (Report, error) {
	if err := s.Healthy(ctx); err != nil {
		return Report{}, err
	}
	r, err := checkKey(ctx, s, "check", measure)
	if err != nil {
		return Report{}, err
	}
	r.Signs, err = speed(ctx, measure, func() error { return checkSignature(s.Identity()) })
	return r, err
}

func checkSignature(key crypto.Signer) error {
	digest := sha256.Sum256([]byte(rand.Text()))
	signature, err := key.Sign(rand.Reader, digest[:], crypto.SHA256)
	if err != nil {
		return err
	}
	if public, ok := key.Public().(*ecdsa.PublicKey); !ok || !ecdsa.VerifyASN1(public, digest[:], signature) {
		return errors.New("sign: the signature does not verify")
	}
	return nil
}

// checkKey creates, uses and destroys one wrapping key. It fills in every field of the Report
// except Signs.
func checkKey(ctx context.Context, s Seal, h Handle, measure time.Duration) (r Report, err error) {
	if err := s.CreateKey(ctx, h); err != nil {
		return r, err
	}
	if keys, err := s.Keys(ctx); err != nil {
		return r, err
	} else if !slices.Contains(keys, h) {
		return r, errors.New("list keys: a new key is missing")
	}

	aad := []byte("hizo/seal/check")
	unwrap := func(record, want []byte) error {
		got, err := s.Unwrap(ctx, h, record, aad)
		if err == nil && !bytes.Equal(got, want) {
			return errors.New("unwrap: other bytes came back than were wrapped")
		}
		return err
	}
	roundTrip := func(size int) (record, plain []byte, err error) {
		plain = make([]byte, size)
		rand.Read(plain)
		if record, err = s.Wrap(ctx, h, plain, aad); err != nil {
			return nil, nil, err
		}
		return record, plain, unwrap(record, plain)
	}
	record, plain, err := roundTrip(64)
	if err != nil {
		return r, err
	}
	r.Wrapping = map[byte]string{FormatAES: "AES-256-GCM", FormatHMAC: "HMAC-SHA-256"}[record[0]]
	if _, err := speed(ctx, 0, func() error { _, _, err := roundTrip(MaxPlaintext); return err }); err != nil {
		return r, fmt.Errorf("records of %d bytes: %w", MaxPlaintext, err)
	}
	if r.Unwraps, err = speed(ctx, measure, func() error { return unwrap(record, plain) }); err != nil {
		return r, err
	}

	rejected := func(what string, record, aad []byte, want error) error {
		switch _, err := s.Unwrap(ctx, h, record, aad); {
		case err == nil:
			return fmt.Errorf("unwrap: %s was accepted", what)
		case !errors.Is(err, want):
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	}
	changed := slices.Clone(record)
	changed[len(changed)-1] ^= 1
	if err := rejected("a changed record", changed, aad, ErrAuth); err != nil {
		return r, err
	}
	if err := rejected("a record for another purpose", record, []byte("another"), ErrAuth); err != nil {
		return r, err
	}
	if err := s.DestroyKey(ctx, h); err != nil {
		return r, err
	}
	return r, rejected("a record of a destroyed key", record, aad, ErrNoKey)
}

func speed(ctx context.Context, d time.Duration, op func() error) (s Speed, err error) {
	if s.Alone, err = measureRate(ctx, 1, d, op); err != nil {
		return s, err
	}
	if s.Concurrent, err = measureRate(ctx, CheckCallers, d, op); err != nil {
		return s, fmt.Errorf("%d calls at a time: %w", CheckCallers, err)
	}
	return s, nil
}

// measureRate calls op from the given number of goroutines, and returns the total calls per second.
// Each goroutine calls op at least once, and repeats until d has passed or a call has failed.
func measureRate(ctx context.Context, callers int, d time.Duration, op func() error) (float64, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var (
		wg   sync.WaitGroup
		done atomic.Int64
	)
	start := time.Now()
	for range callers {
		wg.Go(func() {
			for again := true; again && ctx.Err() == nil; again = time.Since(start) < d {
				if err := op(); err != nil {
					fail(err)
				}
				done.Add(1)
			}
		})
	}
	wg.Wait()
	return float64(done.Load()) / time.Since(start).Seconds(), context.Cause(ctx)
}
