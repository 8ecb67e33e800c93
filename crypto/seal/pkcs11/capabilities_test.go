package pkcs11_test

import (
	"crypto"
	"crypto/rand"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/pkcs11"
	"github.com/hizo/hizo/crypto/seal/softhsm"
	"github.com/hizo/hizo/crypto/seal/softhsm/quirktest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// quirky wraps the token's PKCS#11 module in a proxy that imitates the named quirks of other HSMs.
// It returns a Config that uses the proxy, and the proxy itself.
func quirky(t *testing.T, token softhsm.Token, names ...string) (pkcs11.Config, *quirktest.Module) {
	module := quirktest.Build(t, token.Module)
	module.Set(names...)
	token.Module = module.Path
	return config(token), module
}

// objects returns the number of stored PKCS#11 objects in all SoftHSM tokens that share the given
// token's directory.
func objects(t *testing.T, token softhsm.Token) int {
	files, err := filepath.Glob(filepath.Join(filepath.Dir(token.Conf), "tokens/*/*-*.object"))
	must(t, err)
	return len(files)
}

// wraps encrypts test data with the key named h, and returns the ciphertext. It creates the key if
// necessary. It checks that the ciphertext has the given format and can be decrypted.
func wraps(t *testing.T, s seal.Seal, h seal.Handle, format byte) []byte {
	t.Helper()
	must(t, seal.EnsureKey(t.Context(), s, h))
	record, err := s.Wrap(t.Context(), h, []byte("share"), []byte("node"))
	must(t, err)
	if got, err := s.Unwrap(t.Context(), h, record, []byte("node")); string(got) != "share" || record[0] != format {
		t.Errorf("key %s: format %d, want %d; unwrapped %q, %v", h, record[0], format, got, err)
	}
	return record
}

// rejected checks that Open fails with an error that contains all of the given words.
func rejected(t *testing.T, cfg pkcs11.Config, words ...string) error {
	t.Helper()
	s, err := pkcs11.Open(cfg)
	if err == nil {
		t.Fatal("opened", s.Close())
	}
	for _, w := range words {
		if !strings.Contains(err.Error(), w) {
			t.Errorf("%q is not in the error: %v", w, err)
		}
	}
	return err
}

func TestKeyKindIsProbed(t *testing.T) {
	const aes, hmac = seal.FormatAES, seal.FormatHMAC
	for behavior, format := range map[string]byte{
		"plain": hmac, "no-hmac": aes,
		"no-gcm": hmac, "own-iv": hmac, "appended-iv": hmac, "short-gcm": hmac,
		"few-attributes": hmac, "typed-hmac stored-keys-only": hmac,
	} {
		t.Run(behavior, func(t *testing.T) {
			token := provision(t, "hizo")[0]
			cfg, _ := quirky(t, token, strings.Fields(behavior)...)
			s := open(t, cfg)
			if n := objects(t, token); n != 2 {
				t.Errorf("Open has left %d objects, want the two halves of the identity key", n)
			}
			wraps(t, s, "before", format)
			must(t, s.Close())
			s = open(t, cfg)
			wraps(t, s, "before", format)
			wraps(t, s, "after", format)
			if keys, err := s.Keys(t.Context()); !slices.Equal(keys, []seal.Handle{"after", "before"}) {
				t.Errorf("keys %v, %v", keys, err)
			}
		})
	}
}

func TestTokenIsNamedWithWhatItLacks(t *testing.T) {
	token := provision(t, "hizo")[0]
	cfg, module := quirky(t, token)
	for behavior, says := range map[string]string{
		"no-gcm no-hmac": "lacks HMAC-SHA-256", "no-p256": "lacks P-256 keys", "no-ecdsa": "lacks ECDSA signatures",
		"full": "the token is full", "device-error": "does not respond",
	} {
		module.Set(strings.Fields(behavior)...)
		if err := rejected(t, cfg, says, `"hizo"`); errors.Is(err, seal.ErrDevice) != (behavior == "device-error") {
			t.Errorf("%s: %v", behavior, err)
		}
		if n := objects(t, token); n != 0 {
			t.Errorf("%s: %d objects are left", behavior, n)
		}
	}
	module.Set("no-hmac")
	s := open(t, cfg)
	wraps(t, s, seal.Local, seal.FormatAES)
	module.Set("no-gcm")
	logins := module.Logins()
	if _, err := s.Wrap(t.Context(), seal.Local, nil, nil); !errors.As(err, new(*seal.UnsupportedError)) ||
		module.Logins() != logins {
		t.Errorf("a mechanism that was turned off: %v, after %d more logins", err, module.Logins()-logins)
	}
}

func TestFullTokenServesItsNode(t *testing.T) {
	cfg, module := quirky(t, provision(t, "hizo")[0], "no-gcm")
	s := open(t, cfg)
	wraps(t, s, seal.Local, seal.FormatHMAC)
	must(t, s.Close())
	module.Set("no-gcm", "full")
	s = open(t, cfg)
	wraps(t, s, seal.Local, seal.FormatHMAC)
	want(t, "a new key", s.CreateKey(t.Context(), "new"), pkcs11.ErrFull)
	module.Set("no-gcm")
	wraps(t, s, "new", seal.FormatHMAC)
}

func TestRecordOfAnotherToken(t *testing.T) {
	for behavior, format := range map[string]byte{"no-hmac": seal.FormatAES, "plain": seal.FormatHMAC} {
		t.Run(behavior, func(t *testing.T) {
			tokens := provision(t, "one", "two")
			first, _ := quirky(t, tokens[0], behavior)
			second := config(tokens[1])
			second.Module = first.Module
			one, two := open(t, first), open(t, second)
			wraps(t, two, "key", format)
			_, err := two.Unwrap(t.Context(), "key", wraps(t, one, "key", format), []byte("node"))
			if !errors.Is(err, seal.ErrAuth) || errors.Is(err, seal.ErrDevice) ||
				!strings.Contains(err.Error(), "belong to the same node") {
				t.Error(err)
			}
			wraps(t, two, "key", format)
		})
	}
}

func TestSignaturesLeaveSessionsForKeyOperations(t *testing.T) {
	cfg, module := quirky(t, provision(t, "hizo")[0])
	s := open(t, cfg)
	record := wraps(t, s, seal.Local, seal.FormatHMAC)
	module.Set("held-signatures")
	defer module.Set()
	// Only the signatures get a short timeout. The other calls must succeed on a busy machine too.
	timeout := s.SetTimeout(500 * time.Millisecond)
	var signers sync.WaitGroup
	for range 32 {
		signers.Go(func() {
			if _, err := s.Identity().Sign(rand.Reader, make([]byte, 32), crypto.SHA256); err == nil {
				t.Error("the signature was not held")
			}
		})
	}
	signers.Wait() // the signers have returned, but their calls still run in the module
	s.SetTimeout(timeout)
	must(t, s.Healthy(t.Context()))
	_, err := s.Unwrap(t.Context(), seal.Local, record, []byte("node"))
	must(t, err)
	must(t, seal.WriteFile(t.Context(), s, filepath.Join(t.TempDir(), "head"), "head", nil))
}

func TestDescribe(t *testing.T) {
	d := open(t, config(provision(t, "hizo")[0])).Describe()
	if d.Name != "token hizo" || !strings.Contains(d.Product, "SoftHSM") || !strings.HasPrefix(d.Version, "2.") {
		t.Errorf("%+v", d)
	}
}
