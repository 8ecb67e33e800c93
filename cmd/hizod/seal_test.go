package main

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/seal/softhsm"
	"github.com/hizo/hizo/crypto/seal/softhsm/quirktest"
	"github.com/hizo/hizo/transport/freeport"
)

// tokenNode is the only node of a stopped development cluster. Package quirktest wraps its PKCS #11
// token to inject faults.
type tokenNode struct {
	t            *testing.T
	module       *quirktest.Module
	cfg          *config.Config
	config, conf string // text of the node's configuration, and path of SoftHSM2's configuration file
	kill         func() // ends the process that was started last
}

func newTokenNode(t *testing.T) *tokenNode {
	needs(t, "softhsm")
	dir := filepath.Join(t.TempDir(), "dev")
	if r := startDev(t, dir, "--hsm", "softhsm", "--nodes", "1", "--exec", "true"); r.wait() != 0 {
		t.Fatal(r.out)
	}
	n := &tokenNode{t: t}
	n.must(filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		switch filepath.Base(path) {
		case "softhsm2.conf":
			n.conf = path
		case "config.yaml":
			n.config = n.read(path)
			n.cfg, err = config.Load(path)
		}
		return err
	}))
	n.module = quirktest.Build(t, n.cfg.Seal.PKCS11.Module)
	n.config = strings.Replace(n.config, n.cfg.Seal.PKCS11.Module, n.module.Path, 1)
	return n
}

func (n *tokenNode) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n *tokenNode) read(path string) string {
	text, err := os.ReadFile(path)
	n.must(err)
	return string(text)
}

// start runs hizod and returns two functions. The `fails` function waits until the process fails on
// its own, and checks that its output contains the given text. The `output` function returns what
// the process has printed.
func (n *tokenNode) start(command string) (fails func(words string), output func() string) {
	program, err := buildServer()
	n.must(err)
	config := filepath.Join(n.t.TempDir(), "hizod.yaml")
	n.must(os.WriteFile(config, []byte(n.config), 0o600))
	log, err := os.Create(config + ".log")
	n.must(err)
	defer log.Close()
	ctx, cancel := context.WithTimeout(n.t.Context(), 30*time.Second)
	cmd := exec.CommandContext(ctx, program, append(strings.Fields(command), "--config", config)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), softhsm.ConfEnv+"="+n.conf), log, log
	n.must(cmd.Start())
	n.kill = func() { cancel(); _ = cmd.Wait() }
	n.t.Cleanup(n.kill)
	output = func() string { return n.read(log.Name()) }
	return func(words string) {
		n.t.Helper()
		if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 1 || !strings.Contains(output(), words) {
			n.t.Fatalf("hizod %s: %v; want exit code 1 and %q:\n%s", command, err, words, output())
		}
	}, output
}

func (n *tokenNode) fails(words string, commands ...string) {
	n.t.Helper()
	for _, command := range commands {
		fails, _ := n.start(command)
		fails(words)
	}
}

// One node goes through a series of HSM faults without losing data.
func TestTokenFaults_Slow(t *testing.T) {
	n := newTokenNode(t)
	own, token := n.conf, n.cfg.Seal.PKCS11
	identity := filepath.Join(n.cfg.DataDir, identityFile)
	pin, fp := n.read(token.PINFile), n.read(identity)

	t.Log("another token with the same label and PIN")
	other, err := softhsm.ProvisionWithPINFile(t.TempDir(), token.TokenLabel, token.PINFile)
	n.must(err)
	n.conf = other.Conf
	n.fails("connect the node's own HSM", "server", "identity", "recover")
	if made, _ := filepath.Glob(filepath.Join(filepath.Dir(other.Conf), "tokens/*/*-*.object")); len(made) > 0 ||
		n.read(identity) != fp {
		t.Errorf("keys %v were made, or the identity file was overwritten", made)
	}
	n.conf = own

	t.Log("a token that no longer wraps")
	n.module.Set("no-hmac")
	n.fails("it lacks HMAC-SHA-256", "server", "recover")
	n.module.Set()

	t.Log("a wrong PIN")
	logins := n.module.Logins()
	n.must(os.WriteFile(token.PINFile, []byte("wrong"), 0o600))
	n.fails("CKR_PIN_INCORRECT", "server")
	n.fails("has not changed", "server", "identity", "recover", "check --token")
	if tries := n.module.Logins() - logins; tries != 1 {
		t.Errorf("the wrong PIN was tried %d times", tries)
	}
	n.must(os.WriteFile(token.PINFile, []byte(pin), 0o600))

	t.Log("the token comes back to the running node with another PIN")
	_, output := n.start("server")
	await(t, "the node to unseal itself", func() bool { return strings.Contains(output(), "unsealed") })
	logins = n.module.Logins()
	n.module.Set("changed-pin", "device-error")
	await(t, "the node to stay up and report its seal", func() bool {
		_, report, _ := strings.Cut(output(), "the seal is not responding")
		return strings.Contains(report, "rejected the PIN")
	})
	n.kill()
	n.fails("has not changed", "server")
	if tries := n.module.Logins() - logins; tries != 1 {
		t.Errorf("the old PIN was tried %d times", tries)
	}
}

// A node whose HSM can sign but cannot wrap keys must not write a bootstrap file or a fingerprint
// file. Without these files, the node cannot be initialized or get a join token.
func TestTokenThatOnlySignsGetsNothing(t *testing.T) {
	needs(t, "softhsm")
	token, err := softhsm.Provision(t.TempDir(), "hizo-n1")
	n := &tokenNode{t: t, conf: token.Conf}
	n.must(err)
	n.module = quirktest.Build(t, token.Module)
	n.module.Set("no-gcm", "no-hmac")
	ports, err := freeport.Range(2)
	n.must(err)
	for _, join := range []string{"", "join: {token_file: /run/hizo/join-token}\n"} {
		data := t.TempDir()
		n.config = join + strings.NewReplacer("/var/lib/hizo", data, "/usr/lib/softhsm/libsofthsm2.so", n.module.Path,
			"/run/hizo/pin", token.PINFile, "7300", fmt.Sprint(ports[0]), "7301",
			fmt.Sprint(ports[1])).Replace(goodConfig)
		n.fails("it lacks HMAC-SHA-256", "server", "identity")
		if files, err := os.ReadDir(data); err != nil || len(files) > 0 {
			t.Errorf("data_dir has %v, %v", files, err)
		}
	}
}

// A cluster member whose TPM state file is missing must not generate new keys. New keys would hide
// the problem and use up TPM storage. They would also create a new state file, although the
// operator needs to restore the original one.
func TestMemberWithoutItsTPMFileGetsNoNewKeys(t *testing.T) {
	data := t.TempDir()
	n := &tokenNode{t: t,
		config: fmt.Sprintf(`{node: n1, data_dir: %q, peers: {listen: "127.0.0.1:7301"}, clients: {listen: "127.0.0.1:7300"},
  seal: {type: tpm, tpm: {device: /nonexistent}}}`, data)}
	n.must(os.MkdirAll(filepath.Join(data, "snapshots", "1"), 0o700))
	n.must(os.WriteFile(filepath.Join(data, "raft.db"), nil, 0o600))
	n.fails("belongs to a member", "tpm", "identity", "recover")
}

// Concurrent commands on a new node must share everything that is created on first use. The softhsm
// command creates the token, and web-request creates the identity key, the local key and the web
// UI's key.
func TestConcurrentFirstUse_Slow(t *testing.T) {
	n := newTokenNode(t)
	program, err := buildServer()
	n.must(err)
	dir := t.TempDir()
	path, tokens := filepath.Join(dir, "hizod.yaml"), filepath.Join(dir, "hsm")
	fresh := strings.NewReplacer(
		"data_dir: "+n.cfg.DataDir, "data_dir: "+filepath.Join(dir, "data"), n.module.Path, n.cfg.Seal.PKCS11.Module)
	n.must(os.WriteFile(path, []byte(fresh.Replace(n.config)), 0o600))
	hizod := func(args ...string) []byte {
		cmd := exec.CommandContext(t.Context(), program, append(args, "--config", path)...)
		cmd.Env = append(os.Environ(), softhsm.ConfEnv+"="+filepath.Join(tokens, "softhsm2.conf"))
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("hizod %s: %v:\n%s", args[0], err, out)
		}
		return out
	}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() { hizod("softhsm", "--dir", tokens) })
	}
	wg.Wait()

	var keys [8]string
	request := func(i int) {
		if block, _ := pem.Decode(hizod("web-request")); block == nil {
			t.Error("hizod web-request printed no request")
		} else if csr, err := x509.ParseCertificateRequest(block.Bytes); err != nil {
			t.Error(err)
		} else {
			keys[i] = string(csr.RawSubjectPublicKeyInfo)
		}
	}
	for i := 1; i < len(keys); i++ {
		wg.Go(func() { request(i) })
	}
	wg.Wait()
	request(0) // the token must still be usable
	if got := len(slices.Compact(keys[:])); got != 1 {
		t.Errorf("the requests are for %d different keys", got)
	}
}
