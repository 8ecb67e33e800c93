package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/attest/attesttest"
	"github.com/hizo/hizo/crypto/seal/softhsm"
	"github.com/hizo/hizo/crypto/seal/swtpm"
	"github.com/hizo/hizo/crypto/testenv"
)

// checkedNode is a node whose seal, data and temporary files are all in one directory.
type checkedNode struct {
	t         *testing.T
	dir, file string
	cfg       *config.Config
}

func (n *checkedNode) must(err error) {
	n.t.Helper()
	if errors.Is(err, softhsm.ErrNotInstalled) {
		testenv.Missing(n.t, err)
	}
	if err != nil {
		n.t.Fatal(err)
	}
}

func newCheckedNode(t *testing.T, kind string) *checkedNode {
	n := &checkedNode{t: t, dir: t.TempDir()}
	switch kind {
	case "pkcs11":
		token, err := softhsm.Provision(n.dir, "n1")
		n.must(err)
		t.Setenv(softhsm.ConfEnv, token.Conf)
		kind += fmt.Sprintf(", pkcs11: {module: %s, token_label: n1, pin_file: %s}", token.Module, token.PINFile)
	case "tpm", "certified tpm":
		testenv.Integration(t, "swtpm")
		memory := t.TempDir()
		if kind != "tpm" {
			attesttest.NewVendor(t).Manufacture(t, memory)
		}
		chip, err := swtpm.Start(memory)
		n.must(err)
		t.Cleanup(func() { n.must(chip.Close()) })
		kind = fmt.Sprintf("tpm, tpm: {device: %s}", chip.Socket)
	}
	t.Setenv("TMPDIR", n.dir)
	n.file = filepath.Join(n.dir, "hizod.yaml")
	n.must(os.WriteFile(n.file, fmt.Appendf(nil,
		"node: n1\ndata_dir: %s/data\npeers: {listen: '127.0.0.1:7301'}\nclients: {listen: '127.0.0.1:7300'}\nseal: {type: %s}\n", n.dir, kind), 0o600))
	var err error
	n.cfg, err = config.Load(n.file)
	n.must(err)
	n.must(os.Mkdir(n.cfg.DataDir, 0o700))
	return n
}

func (n *checkedNode) open() (seal.Seal, error) {
	return openSeal(n.cfg.Seal, slog.New(slog.DiscardHandler))
}

// contents lists the node's files and the objects in its TPM. SoftHSM stores each key in a file.
func (n *checkedNode) contents() (all []string) {
	n.must(filepath.WalkDir(n.dir, func(path string, _ fs.DirEntry, err error) error {
		all = append(all, strings.TrimPrefix(path, n.dir))
		return err
	}))
	if n.cfg.Seal.Type != "tpm" {
		return all
	}
	conn, err := net.Dial("unix", n.cfg.Seal.TPM.Device)
	n.must(err)
	defer conn.Close()
	for _, kind := range []tpm2.TPMHT{tpm2.TPMHTPersistent, tpm2.TPMHTNVIndex, tpm2.TPMHTTransient} {
		r, err := tpm2.GetCapability{
			Capability: tpm2.TPMCapHandles, Property: uint32(kind) << 24, PropertyCount: 64,
		}.Execute(transport.FromReadWriter(conn))
		n.must(err)
		handles, err := r.CapabilityData.Data.Handles()
		n.must(err)
		all = append(all, fmt.Sprintf("%x", handles.Handle))
	}
	return all
}

func (n *checkedNode) stillHolds(before []string) {
	n.t.Helper()
	if after := n.contents(); !slices.Equal(before, after) {
		n.t.Errorf("before the check:\n%q\nafter it:\n%q", before, after)
	}
}

func TestCheckTokenLeavesAllAsItWas(t *testing.T) {
	for kind, name := range map[string]string{
		"pkcs11": `token n1 \(SoftHSM`, "tpm": "TPM ", "certified tpm": "TPM ", "software": "not hardware",
	} {
		t.Run(kind, func(t *testing.T) {
			n := newCheckedNode(t, kind)
			s, err := n.open()
			n.must(err)
			n.must(s.CreateKey(t.Context(), "check")) // the check creates and destroys a key with the same name
			record, err := s.Wrap(t.Context(), "check", []byte("share"), nil)
			n.must(errors.Join(err, s.Close()))
			before := n.contents()

			var out strings.Builder
			n.must(checkToken(t.Context(), n.cfg, 0, output{stdout: &out}))
			if !regexp.MustCompile(
				name + `.* can keep this node's keys: it signs [\d.]+ and unwraps [\d.]+ times a second`).MatchString(out.String()) {
				t.Errorf("output: %s", &out)
			}
			if strings.Contains(out.String(), "the TPM holds no certificate") != (kind == "tpm") ||
				strings.Contains(out.String(), "hizo cluster attest") != (kind == "certified tpm") {
				t.Errorf("about attestation: %s", &out)
			}
			n.stillHolds(before)

			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			if err := checkToken(ctx, n.cfg, time.Hour, quiet); err == nil ||
				!strings.Contains(err.Error(), "interrupted") {
				t.Errorf("a check that was cut off: %v", err)
			}
			n.stillHolds(before)

			s, err = n.open()
			n.must(err)
			_, err = s.Unwrap(t.Context(), "check", record, nil)
			n.must(errors.Join(err, s.Close()))
		})
	}
}

func TestCheckTokenAfterCtrlC(t *testing.T) {
	n := newCheckedNode(t, "pkcs11")
	exe, err := buildServer()
	n.must(err)
	before := n.contents()
	var out strings.Builder
	cmd := exec.CommandContext(t.Context(), exe, "check", "--token", "--config", n.file)
	cmd.Stderr = &out
	n.must(cmd.Start())
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	for tick := time.Tick(10 * time.Millisecond); ; {
		select {
		case <-tick:
			if len(n.contents()) >= len(before)+6 { // the check has created its three keys, each with a lock file
				_ = cmd.Process.Signal(syscall.SIGINT) // repeat the signal until the process exits
			}
		case err := <-done:
			if err == nil || !strings.Contains(out.String(), "interrupted") {
				t.Errorf("%v: %s", err, &out)
			}
			n.stillHolds(before)
			return
		}
	}
}

// A wrong PIN is sent to the HSM only once in total, regardless of whether `hizod check` or the
// node tries it first.
func TestCheckTokenTriesAPINOnce(t *testing.T) {
	n := newCheckedNode(t, "pkcs11")
	right, err := os.ReadFile(n.cfg.Seal.PKCS11.PINFile)
	n.must(err)
	check := func() error { return checkToken(t.Context(), n.cfg, 0, quiet) }
	node := func() error { _, err := n.open(); return err }
	for pin, order := range map[string][]func() error{
		"check first": {check, check, node}, "node first": {node, check},
	} {
		n.must(os.WriteFile(n.cfg.Seal.PKCS11.PINFile, []byte(pin), 0o600))
		for i, try := range order {
			err := try()
			if !errors.Is(err, seal.ErrPIN) || strings.Contains(err.Error(), "CKR_PIN_INCORRECT") != (i == 0) ||
				strings.Contains(err.Error(), "may be left") {
				t.Errorf("%s, try %d: %v", pin, i+1, err)
			}
		}
	}
	n.must(os.WriteFile(n.cfg.Seal.PKCS11.PINFile, right, 0o600))
	n.must(check())
}

// `hizod check` creates and deletes its temporary keys while a running node searches the same HSM
// token.
func TestCheckTokenBesideANode_Slow(t *testing.T) {
	n := newCheckedNode(t, "pkcs11")
	exe, err := buildServer()
	n.must(err)
	s, err := n.open()
	n.must(err)
	defer s.Close()
	n.must(s.CreateKey(t.Context(), seal.Local))
	done := make(chan error, 1)
	var out []byte
	go func() {
		var err error
		out, err = exec.CommandContext(t.Context(), exe, "check", "--token", "--config", n.file).CombinedOutput()
		done <- err
	}()
	for len(done) == 0 {
		if err := s.CreateKey(t.Context(), seal.Local); !errors.Is(err, seal.ErrKeyExists) {
			t.Errorf("the node does not find its key: %v", err)
		}
		if keys, err := s.Keys(t.Context()); err != nil || !slices.Equal(keys, []seal.Handle{seal.Local}) {
			t.Errorf("the node's keys: %v, %v", keys, err)
		}
	}
	if err := <-done; err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
