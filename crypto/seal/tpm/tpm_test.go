package tpm

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/sealtest"
	"github.com/hizo/hizo/crypto/seal/swtpm"
	"github.com/hizo/hizo/crypto/testenv"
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
	testenv.Integration(t, "swtpm")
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

func TestScratchBesideANode(t *testing.T) {
	_, cfg := machine(t)
	s := open(t, cfg)
	intact := remember(t, s)
	says(t, tryOpen(cfg), seal.ErrInUse, "stop the node")
	says(t, Remove(cfg), seal.ErrInUse, "stop the node")
	killed, err := OpenScratch(cfg)
	must(t, err)
	remember(t, killed)
	must(t, killed.Close())
	scratch, err := OpenScratch(cfg)
	must(t, err)
	must(t, remember(t, scratch)(scratch))
	must(t, scratch.Remove())
	must(t, intact(s))
	holds(t, cfg, 3)
	if left, _ := filepath.Glob(cfg.File + ".scratch*"); left != nil {
		t.Errorf("files are left: %v", left)
	}
}

const ownersPassword = "the owner's password"

func setOwnerPassword(t *testing.T, cfg *Config) {
	execute(t, *cfg, tpm2.HierarchyChangeAuth{
		AuthHandle: tpm2.TPMRHOwner, NewAuth: tpm2.TPM2BAuth{Buffer: []byte(ownersPassword)},
	})
	cfg.OwnerPasswordFile = cfg.File + ".owner"
	must(t, os.WriteFile(cfg.OwnerPasswordFile, []byte(ownersPassword+"\n"), 0o600))
}

func TestOwnerPassword(t *testing.T) {
	_, without := machine(t)
	with := without
	setOwnerPassword(t, &with)
	for range 2 { // in the second round, the storage key already exists
		says(t, tryOpen(without), ErrOwner, "owner_password_file")
		must(t, tryOpen(with))
		says(t, Remove(without), ErrOwner, "owner_password_file")
		s := open(t, without)
		must(t, remember(t, s)(s))
		must(t, s.Close())
		must(t, Remove(with))
		holds(t, with, 0)
	}
}

// testdata/v1 holds the state of a software TPM with two seals. One seal is restricted to approved
// boot states, and the other is not. The directory also holds a state file and a ciphertext for
// each seal. Every release must be able to open both seals and decrypt both ciphertexts.
func TestFormatV1(t *testing.T) {
	machine(t) // skips the test if swtpm is missing
	dir := t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS("testdata/v1")))
	chip, err := swtpm.Start(dir)
	must(t, err)
	defer chip.Close()
	point, err := os.ReadFile(dir + "/approver")
	must(t, err)
	approver, err := ecdsa.ParseUncompressedPublicKey(elliptic.P256(), point)
	must(t, err)
	for name, boot := range map[string]*Boot{
		"plain": nil, "bound": {approver, []uint{4, 9}, dir + "/bound.json.approvals"},
	} {
		path := filepath.Join(dir, name)
		must(t, os.Chmod(path+".json", 0o600))
		s := open(t, Config{Device: chip.Socket, File: path + ".json", Boot: boot})
		if got, err := seal.ReadFile(t.Context(), s, path+".record", "golden"); err != nil || string(got) != name {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}
