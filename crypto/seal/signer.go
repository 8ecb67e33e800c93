package seal

import (
	"context"
	"crypto"
	"fmt"
	"io"
	"slices"
)

// maxSignatures is the maximum number of concurrent signing calls from a Signer to its device. The
// limit bounds the number of goroutines that block on a hung device. It also bounds the work that a
// slow device does for calls that were already canceled.
const maxSignatures = 8

// Signer wraps an identity key so that a context can cancel a signing call. crypto.Signer takes no
// context, so a direct call to a hung device would block for the seal's whole timeout. Signer is
// safe for concurrent use.
type Signer struct {
	key   crypto.Signer
	slots chan struct{}
}

// NewSigner returns a Signer for a key, usually the result of Seal.Identity.
func NewSigner(key crypto.Signer) *Signer {
	return &Signer{key: key, slots: make(chan struct{}, maxSignatures)}
}

// WithContext returns the key as a crypto.Signer whose Sign method returns when ctx is done. The
// error then wraps the context's cause.
func (s *Signer) WithContext(ctx context.Context) crypto.Signer { return contextSigner{s, ctx} }

type contextSigner struct {
	*Signer
	ctx context.Context
}

func (s contextSigner) Public() crypto.PublicKey { return s.key.Public() }

func (s contextSigner) Sign(random io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	var signature []byte
	done := make(chan error, 1)
	select {
	case s.slots <- struct{}{}:
		digest := slices.Clone(digest) // the device may still read it after Sign has returned
		go func() {
			defer func() { <-s.slots }()
			var err error
			signature, err = s.key.Sign(random, digest, opts)
			done <- err
		}()
	case <-s.ctx.Done():
	}
	select {
	case err := <-done:
		return signature, err
	case <-s.ctx.Done():
		return nil, fmt.Errorf("the seal did not sign in time: %w", context.Cause(s.ctx))
	}
}
