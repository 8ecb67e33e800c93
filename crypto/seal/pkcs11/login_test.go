package pkcs11_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/hizo/hizo/crypto/seal"
)

func TestTokensWithOneSerialNumber(t *testing.T) {
	tokens := provision(t, "one", "two")
	cfg, module := quirky(t, tokens[0], "same-serial")
	for _, token := range tokens {
		cfg.TokenLabel, cfg.PINFile = token.Label, token.PINFile
		s, check := used(t, cfg)
		check(t)
		must(t, s.Close())
	}
	cfg.TokenLabel, cfg.TokenSerial = "", "0000000000000000"
	want(t, "by serial number", rejected(t, cfg, "token_label"), seal.ErrAmbiguous)
	if n := module.Logins(); n != 2 {
		t.Errorf("%d logins, want one for each token", n)
	}
}

func TestRejectedPINIsTriedOnce(t *testing.T) {
	for _, kind := range []string{"file", "credential", "pipe"} {
		t.Run(kind, func(t *testing.T) {
			cfg, module := quirky(t, provision(t, "hizo")[0])
			right, err := os.ReadFile(cfg.PINFile)
			must(t, err)
			cfg.RejectionFile = filepath.Join(t.TempDir(), "data", "pin-rejected")
			t.Setenv("RUNTIME_DIRECTORY", map[string]string{"credential": t.TempDir()}[kind])
			give := func(pin string) {
				switch kind {
				case "pipe":
					r, w, err := os.Pipe()
					must(t, err)
					t.Cleanup(func() { r.Close() })
					_, err = w.WriteString(pin)
					must(t, errors.Join(err, w.Close()))
					cfg.PINFile = fmt.Sprintf("/dev/fd/%d", r.Fd())
					return
				case "credential":
					cfg.PINFile = filepath.Join(t.TempDir(), "pin")
				}
				must(t, os.WriteFile(cfg.PINFile, []byte(pin), 0o600))
			}
			for _, step := range []struct {
				pin, says string
				logins    int
			}{
				{
					"wrong", "has counted a wrong PIN", 1,
				}, {"wrong", "has not changed", 1}, {"wrong\n", cfg.RejectionFile, 1},
				{"also wrong", "CKR_PIN_INCORRECT", 2}, {"also wrong", "has not changed", 2},
			} {
				give(step.pin)
				want(t, step.pin, rejected(t, cfg, step.says), seal.ErrPIN)
				if n := module.Logins(); n != step.logins {
					t.Errorf("%d logins, want %d", n, step.logins)
				}
			}
			give(string(right))
			open(t, cfg)
			if left, err := os.ReadDir(filepath.Dir(cfg.RejectionFile)); err != nil || len(left) > 0 {
				t.Errorf("left after the right PIN: %v, %v", left, err)
			}
		})
	}
}

// The test simulates a reboot, which keeps the marker file on the data disk but loses the digest of
// the rejected PIN. The seal then knows that some PIN was rejected, but cannot tell whether the
// configured PIN is the rejected one.
func TestRejectionAfterReboot(t *testing.T) {
	cfg, module := quirky(t, provision(t, "hizo")[0])
	cfg.RejectionFile = filepath.Join(t.TempDir(), "pin-rejected")
	wrong := cfg
	wrong.PINFile += ".wrong"
	must(t, os.WriteFile(wrong.PINFile, []byte("wrong"), 0o600))
	t.Setenv("RUNTIME_DIRECTORY", t.TempDir())
	rejected(t, wrong)
	t.Setenv("RUNTIME_DIRECTORY", t.TempDir())
	if a, b := rejected(t, wrong), rejected(t, cfg, "delete "+cfg.RejectionFile); a.Error() != b.Error() ||
		module.Logins() != 1 {
		t.Errorf("%d logins\n%v\n%v", module.Logins(), a, b)
	}
	must(t, os.Remove(cfg.RejectionFile))
	open(t, cfg)
}

func TestTriesLeft(t *testing.T) {
	cfg, module := quirky(t, provision(t, "hizo")[0], "changed-pin", "final-try")
	rejected(t, cfg, "One try is left")
	cfg.RejectionFile = "/proc/pin-rejected"
	rejected(t, cfg, "could not be recorded")
	module.Set("locked")
	rejected(t, cfg, "No tries are left", "security officer")
	if n := module.Logins(); n != 1 {
		t.Errorf("%d logins, want 1", n)
	}
}

func TestPINRejectedAtReconnect(t *testing.T) {
	cfg, module := quirky(t, provision(t, "hizo")[0])
	s := open(t, cfg)
	module.Set("changed-pin", "device-error")
	want(t, "healthy", s.Healthy(t.Context()), seal.ErrPIN)
	module.Set()
	want(t, "afterwards", s.Healthy(t.Context()), seal.ErrPIN)
	if module.Logins() != 2 {
		t.Errorf("%d logins", module.Logins())
	}
}

func TestOpenCreatesNothingInAnotherToken(t *testing.T) {
	tokens := provision(t, "own", "other", "new")
	own, err := seal.Fingerprint(open(t, config(tokens[0])).Identity())
	must(t, err)
	open(t, config(tokens[1]))
	for _, token := range tokens {
		cfg := config(token)
		if cfg.Identity = own; token.Label == "own" {
			open(t, cfg)
			continue
		}
		want(t, token.Label, rejected(t, cfg, "connect the node's own HSM"), seal.ErrIdentity)
	}
	if n := objects(t, tokens[0]); n != 4 {
		t.Errorf("%d objects, want those of two identity keys", n)
	}
}
