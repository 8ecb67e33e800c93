package sealtest_test

import (
	"errors"
	"flag"
	"fmt"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/pkcs11"
	"github.com/hizo/hizo/crypto/seal/sealtest"
	"github.com/hizo/hizo/crypto/seal/tpm"
)

var (
	module  = flag.String("module", "", "PKCS#11 library")
	label   = flag.String("label", "", "label of the token")
	pinFile = flag.String("pin-file", "", "file with the token's PIN")
	device  = flag.String("tpm", "", "TPM to test instead of a PKCS#11 token")
	dir     = flag.String("dir", ".",
		"directory that remembers a rejected PIN, and keys in a TPM, from one run to the next")
)

// token is a real HSM token or TPM under test. It may also hold the keys of other applications.
type token struct {
	module   string
	open     func() (seal.Seal, error)
	clear    func() error            // removes the test's keys
	describe func() seal.Description // describes the token even if open fails
}

func chosenToken(t *testing.T) token {
	if *device != "" {
		cfg := tpm.Config{Device: *device, File: filepath.Join(*dir, "tpm-test.json")}
		return token{
			module:   "none",
			open:     func() (seal.Seal, error) { return tpm.Open(cfg) },
			clear:    func() error { return tpm.Remove(cfg) },
			describe: func() seal.Description { return seal.Description{Product: "TPM"} },
		}
	}
	if *module == "" {
		t.Skip("needs a PKCS#11 module or a TPM: run make e2e SUITE=token")
	}
	scratch, err := pkcs11.NewScratch(pkcs11.Config{
		Module: *module, TokenLabel: *label, PINFile: *pinFile, RejectionFile: filepath.Join(*dir, "pin-rejected"),
	})
	if err != nil {
		t.Fatal(err)
	}
	return token{"`" + filepath.Base(*module) + "`", func() (seal.Seal, error) {
		return scratch.Open()
	}, scratch.Clear, scratch.Describe}
}

// device returns a Device for the token. Its keys are removed when the test ends.
func (tok token) device(t *testing.T) sealtest.Device {
	t.Cleanup(func() {
		if err := tok.clear(); err != nil {
			t.Error(err)
		}
	})
	return sealtest.Device{Open: func(t *testing.T) seal.Seal {
		s, err := tok.open()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() }) // a failed test may leave the seal open
		return s
	}}
}

// TestToken runs the seal test suite on the token that the command-line flags select. It prints a
// row for the table in docs/operate/hsm.md.
func TestToken(t *testing.T) {
	tok := chosenToken(t)
	// After a signal, the running test finishes and removes its keys, and no further test starts.
	ctx, stop := signal.NotifyContext(t.Context(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	signal.Ignore(syscall.SIGPIPE)
	line := func(d seal.Description, result, signs string) {
		if ctx.Err() != nil {
			t.Fatal("interrupted")
		}
		fmt.Printf("| %s | %s %s | %s | %s | %s |\n", tok.module, d.Product, d.Version, result, signs,
			time.Now().Format(time.DateOnly))
	}

	if err := tok.clear(); err != nil { // remove keys that a killed run has left in a TPM
		t.Fatal(err)
	}
	s, err := tok.open()
	if err != nil {
		t.Error(errors.Join(err, tok.clear()))
		if e, ok := errors.AsType[*seal.UnsupportedError](err); ok {
			line(tok.describe(), "lacks "+e.Lacks, "")
		}
		return
	}
	description := s.(seal.Describer).Describe()
	report, err := seal.Check(ctx, s, time.Second)
	if err := errors.Join(err, s.Close(), tok.clear()); err != nil {
		t.Error(err)
	}
	t.Run("suite", func(sub *testing.T) {
		sealtest.Run(sub, func(test *testing.T) sealtest.Device {
			if t.Failed() || ctx.Err() != nil {
				test.SkipNow()
			}
			return tok.device(test)
		})
	})
	if t.Failed() {
		line(description, "fails the suite", "")
		return
	}
	line(description, "can, by "+report.Wrapping, fmt.Sprintf("%.0f", report.Signs.Alone))
}
