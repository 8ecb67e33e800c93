package probe

import (
	"context"
	"crypto"
	"io"
	"time"

	"github.com/hizo/hizo/crypto/seal"
)

// SealMode says how a node's seal responds.
type SealMode uint64

// The modes of a seal.
const (
	SealWorks   SealMode = iota
	SealHangs            // calls fail after sealTimeout, or when their context is done
	SealRefuses          // calls fail at once
)

// sealTimeout is how long a hanging seal call blocks. It equals the default of
// pkcs11.Config.Timeout.
const sealTimeout = 10 * time.Second

// SetSeal changes how the process's seal responds.
func (c *Control) SetSeal(mode SealMode) { c.seal.Store(uint64(mode)) }

// SealFailures returns the number of seal calls that were made to hang or fail.
func (c *Control) SealFailures() uint64 { return c.sealFailures.Load() }

// WrapSeal returns a seal that behaves like s, unless Control.SetSeal makes it fail.
func WrapSeal(s seal.Seal) seal.Seal {
	if c := control(); c != nil {
		return Guard(s, c.enterSeal)
	}
	return s
}

// enterSeal injects the current SealMode into a seal call. It returns nil if the call may proceed
// to the real seal. Otherwise it returns the error with which the call must fail, possibly after
// blocking.
func (c *Control) enterSeal(ctx context.Context) error {
	if SealMode(c.seal.Load()) != SealWorks {
		c.sealFailures.Add(1)
	}
	for end := time.Now().Add(sealTimeout); ; time.Sleep(20 * time.Millisecond) {
		switch mode := SealMode(c.seal.Load()); {
		case mode == SealWorks:
			return nil
		case mode == SealRefuses || time.Now().After(end):
			return seal.ErrDevice
		case ctx.Err() != nil:
			return ctx.Err()
		}
	}
}

// Guard returns a seal that calls the `enter` function before each operation of s. The operation
// fails if that function does.
func Guard(s seal.Seal, enter func(context.Context) error) seal.Seal { return faultySeal{s, enter} }

type faultySeal struct {
	seal.Seal
	enter func(context.Context) error
}

func (s faultySeal) Identity() crypto.Signer { return faultySigner{s.Seal.Identity(), s.enter} }

func (s faultySeal) CreateKey(ctx context.Context, h seal.Handle) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	return s.Seal.CreateKey(ctx, h)
}

func (s faultySeal) Wrap(ctx context.Context, h seal.Handle, plaintext, aad []byte) ([]byte, error) {
	if err := s.enter(ctx); err != nil {
		return nil, err
	}
	return s.Seal.Wrap(ctx, h, plaintext, aad)
}

func (s faultySeal) Unwrap(ctx context.Context, h seal.Handle, ciphertext, aad []byte) ([]byte, error) {
	if err := s.enter(ctx); err != nil {
		return nil, err
	}
	return s.Seal.Unwrap(ctx, h, ciphertext, aad)
}

func (s faultySeal) DestroyKey(ctx context.Context, h seal.Handle) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	return s.Seal.DestroyKey(ctx, h)
}

func (s faultySeal) Keys(ctx context.Context) ([]seal.Handle, error) {
	if err := s.enter(ctx); err != nil {
		return nil, err
	}
	return s.Seal.Keys(ctx)
}

func (s faultySeal) Healthy(ctx context.Context) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	return s.Seal.Healthy(ctx)
}

type faultySigner struct {
	crypto.Signer
	enter func(context.Context) error
}

func (s faultySigner) Sign(random io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if err := s.enter(context.Background()); err != nil {
		return nil, err
	}
	return s.Signer.Sign(random, digest, opts)
}
