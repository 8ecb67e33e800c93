package tpm

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/sealtest"
	"github.com/hizo/hizo/crypto/seal/swtpm"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// machine starts a new TPM, and returns the configuration of a seal in it.
func machine(t testing.TB) (*swtpm.TPM, Config) {
	t.Helper()
	if err := swtpm.Installed(); err != nil && os.Getenv("CI") == "" {
		t.Skip(err)
	}
	chip, err := swtpm.Start(t.TempDir())
	must(t, err)
	t.Cleanup(func() { must(t, chip.Close()) })
	return chip, Config{Device: chip.Socket, File: filepath.Join(t.TempDir(), "tpm.json")}
}

func open(t testing.TB, cfg Config) *Seal {
	t.Helper()
	s, err := Open(cfg)
	must(t, err)
	t.Cleanup(func() { must(t, s.Close()) })
	return s
}

func TestConformance(t *testing.T) {
	sealtest.Run(t, func(t *testing.T) sealtest.Device {
		_, cfg := machine(t)
		return sealtest.Device{Open: func(t *testing.T) seal.Seal { return open(t, cfg) }}
	})
}
