package seal_test

import (
	"context"
	"crypto"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
)

// chip is a slow fake seal. It runs one operation at a time, manages 5 signatures or 50 unwraps per
// second, and can have one injected fault.
type chip struct {
	seal.Seal
	crypto.Signer
	turn  chan struct{}
	fault string
}

func newChip(t *testing.T, fault string) *chip {
	s, err := software.Open(filepath.Join(t.TempDir(), "key"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return &chip{s, s.Identity(), make(chan struct{}, 1), fault}
}

func (c *chip) work(d time.Duration) (waited bool) {
	start := time.Now()
	c.turn <- struct{}{}
	time.Sleep(d) // sleeps in virtual time
	<-c.turn
	return time.Since(start) > d
}

func (c *chip) Identity() crypto.Signer { return c }

func (c *chip) Sign(r io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if c.work(200*time.Millisecond) && c.fault == "mixes up signatures" {
		digest = make([]byte, len(digest))
	}
	return c.Signer.Sign(r, digest, opts)
}

func (c *chip) Unwrap(ctx context.Context, h seal.Handle, record, aad []byte) ([]byte, error) {
	waited := c.work(20 * time.Millisecond)
	plain, err := c.Seal.Unwrap(ctx, h, record, aad)
	switch {
	case c.fault == "mixes up records" && waited:
		clear(plain)
	case c.fault == "ignores the tag":
		err = nil
	case c.fault == "has a small buffer" && len(record) > 16<<10:
		err = seal.ErrDevice
	}
	return plain, err
}

func (c *chip) DestroyKey(ctx context.Context, h seal.Handle) error {
	if c.fault == "keeps keys" {
		return nil
	}
	return c.Seal.DestroyKey(ctx, h)
}

func TestCheckMeasures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, err := seal.Check(t.Context(), newChip(t, ""), time.Second)
		if err != nil {
			t.Fatal(err)
		}
		for _, ratio := range []float64{
			r.Signs.Alone / 5, r.Signs.Concurrent / 5, r.Unwraps.Alone / 50, r.Unwraps.Concurrent / 50,
		} {
			if ratio < 0.999 || ratio > 1.001 {
				t.Fatalf("%+v, want 5 signatures and 50 unwraps a second", r)
			}
		}
	})
}

func TestCheckFindsFaults(t *testing.T) {
	for fault, want := range map[string]string{
		"mixes up signatures": "16 calls at a time: sign: the signature does not verify",
		"mixes up records":    "16 calls at a time: unwrap: other bytes",
		"ignores the tag":     "a changed record was accepted",
		"has a small buffer":  "records of 65536 bytes",
		"keeps keys":          "a destroyed key was accepted",
	} {
		synctest.Test(t, func(t *testing.T) {
			if _, err := seal.Check(t.Context(), newChip(t, fault), 0); err == nil ||
				!strings.Contains(err.Error(), want) {
				t.Errorf("a token that %s: got %v, want %q", fault, err, want)
			}
		})
	}
}
