package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/api/observe"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/pkcs11"
	"github.com/hizo/hizo/crypto/seal/softhsm"
)

// The image's configuration template must render, for each node, to a configuration that hizod
// accepts and that has secure settings. The tests in deploy/helm check the chart's template.
func TestDeployedConfigurations(t *testing.T) {
	entrypoint, err := filepath.Abs("../../deploy/compose/entrypoint")
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range []struct{ node, module, peers string }{
		{"n1", "", "n1:7301"}, {"n2", "/opt/hsm/lib/libvendor-pkcs11.so", "n2:7301"},
	} {
		cfg := renderConfig(t, entrypoint, "../../deploy/compose/hizod.yaml.in", d.node, "HIZO_PKCS11_MODULE="+d.module)
		p := cfg.Seal.PKCS11
		if cfg.Node != d.node || cfg.Peers.Advertise != d.peers || !strings.HasSuffix(p.TokenLabel, d.node) ||
			d.module != "" && p.Module != d.module {
			t.Errorf("%v: %+v", d, cfg)
		}
		if joins := cfg.Join != nil; joins != (d.node != "n1") {
			t.Errorf("%v: joins is %v", d, joins)
		}
		if cfg.Development || cfg.Observe.Listen == "" || config.IsWithin(cfg.DataDir, p.PINFile) {
			t.Errorf("%v: %+v", d, cfg)
		}
	}
	for _, bad := range []string{
		"HIZO_NODE=n 1", "HIZO_NODE=n1;reboot", "HIZO_NODE=n1/../..", "HIZO_NODE=n&1", "HIZO_DOMAIN=a/b",
		"HIZO_DOMAIN=a:b",
		"HIZO_PKCS11_MODULE=/x|y", "HIZO_PKCS11_MODULE=x: y", "HIZO_TEMPLATE=/nowhere",
	} {
		cmd := exec.Command(entrypoint, "render")
		cmd.Env = []string{
			"PATH=" + os.Getenv("PATH"), "HIZO_NODE=n1", "HIZO_TEMPLATE=../../deploy/compose/hizod.yaml.in", bad,
		}
		if out, err := cmd.CombinedOutput(); err == nil || strings.Contains(string(out), "data_dir") {
			t.Errorf("%s was rendered: %s", bad, out)
		}
	}
}

func renderConfig(t *testing.T, entrypoint, template, node string, env ...string) *config.Config {
	t.Helper()
	for _, read := range []string{entrypoint, template} { // read the input files, so that the go test cache tracks them
		if _, err := os.Stat(read); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.Command(entrypoint, "render")
	cmd.Env = append(env, "PATH="+os.Getenv("PATH"), "HIZO_NODE="+node, "HIZO_FIRST=n1", "HIZO_TEMPLATE="+template)
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v", template, err)
	}
	cfg, err := config.Parse(out)
	if err != nil {
		t.Fatalf("%s for %s: %v\n%s", template, node, err, out)
	}
	return cfg
}

func TestCheckCommand(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "hizod.yaml")
	private, public := filepath.Join(dir, "private"), filepath.Join(dir, "public")
	err := errors.Join(os.WriteFile(private, nil, 0o600), os.WriteFile(public, nil, 0o600), os.Chmod(public, 0o644))
	if err != nil {
		t.Fatal(err)
	}
	withPIN := func(path string) string {
		return strings.NewReplacer("/usr/lib/softhsm/libsofthsm2.so", public, "/run/hizo/pin", path).Replace(goodConfig)
	}
	good, bucket := withPIN(private), "backup: {s3: {endpoint: 'https://s3.example', bucket: b, credentials_file: "
	t.Setenv("CREDENTIALS_DIRECTORY", "")
	for text, want := range map[string]string{
		good:                                  "",
		withPIN("$CREDENTIALS_DIRECTORY/pin"): "",
		good + "gossip: {listen: '127.0.0.1:7302'}": "",
		good + bucket + private + "}}":              "",

		good + "gossip:\n  listen: 10.0.0.1:7302\n":                "allowed_cidrs",
		good + "rotation:\n  webhook_allow: [nowhere]\n":           "webhook_allow",
		strings.Replace(good, "node: n1\n", "", 1):                 "node: missing",
		good + "rotation:\n  commands: {x: {path: relative/path}}": "relative/path",

		withPIN(public):                                "pin_file: " + public + " has mode 0644",
		withPIN(dir + "/none"):                         "pin_file: stat",
		strings.Replace(good, public, dir+"/none", 1):  "module: stat",
		good + "backup: {directory: " + dir + "/none}": "does not exist",
		good + bucket + public + "}}":                  "credentials_file: " + public + " has mode 0644",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		err := (&checkCmd{Config: file}).Run(quiet)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("want %q, got %v", want, err)
		}
	}
}

func TestHealthCommand(t *testing.T) {
	s, err := observe.Listen(observe.Config{Listen: "0.0.0.0:0", Node: "n1"})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	_, port, _ := strings.Cut(strings.TrimPrefix(s.Addr(), "[::]"), ":")
	for _, listen := range []string{"127.0.0.1:" + port, "0.0.0.0:" + port, ":" + port} {
		if text, err := probeHealth(t.Context(), listen, false); err != nil || text != "alive" {
			t.Errorf("%s: %q, %v", listen, text, err)
		}
		if _, err := probeHealth(t.Context(), listen, true); err == nil ||
			!strings.Contains(err.Error(), "not ready: starting: ") {
			t.Errorf("%s: a node that starts is ready: %v", listen, err)
		}
	}
	s.Close()
	if _, err := probeHealth(t.Context(), "127.0.0.1:"+port, false); err == nil {
		t.Error("a node that is gone is alive")
	}
	if _, err := probeHealth(t.Context(), "", false); err == nil || !strings.Contains(err.Error(), "observe.listen") {
		t.Errorf("nothing to ask: %v", err)
	}

	hangs := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	defer hangs.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := probeHealth(ctx, strings.TrimPrefix(hangs.URL, "http://"), false); err == nil {
		t.Error("an unreachable node is alive")
	}
	broken := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "no JSON", http.StatusServiceUnavailable)
	}))
	defer broken.Close()
	if _, err := probeHealth(t.Context(), strings.TrimPrefix(broken.URL, "http://"), true); err == nil ||
		!strings.Contains(err.Error(), "503") {
		t.Errorf("a response without reasons: %v", err)
	}
}

func TestSofthsmCommand(t *testing.T) {
	module, err := softhsm.Module()
	if err != nil {
		t.Skip(err)
	}
	dir := t.TempDir()
	pin, file := filepath.Join(dir, "pin"), filepath.Join(dir, "hizod.yaml")
	text := strings.NewReplacer("/usr/lib/softhsm/libsofthsm2.so", module, "/run/hizo/pin", pin).Replace(goodConfig)
	write := func(path, text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(pin, "a PIN with a newline behind it\n")
	write(file, strings.Replace(text, module, "/opt/vendor/libhsm.so", 1))
	if err := (&softhsmCmd{Config: file, Dir: filepath.Join(dir, "token")}).Run(quiet); err == nil ||
		!strings.Contains(err.Error(), "vendor") {
		t.Errorf("a vendor's module: %v", err)
	}
	write(file, text)
	for range 2 { // the second run finds the existing token
		if err := (&softhsmCmd{Config: file, Dir: filepath.Join(dir, "token")}).Run(quiet); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv(softhsm.ConfEnv, filepath.Join(dir, "token", "softhsm2.conf"))
	s, err := pkcs11.Open(pkcs11.Config{Module: module, TokenLabel: "hizo-n1", PINFile: pin})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}

	// A missing PIN file is created for a new token, but never for an existing one.
	if err := os.Remove(pin); err != nil {
		t.Fatal(err)
	}
	if err := (&softhsmCmd{Config: file, Dir: filepath.Join(dir, "token")}).Run(quiet); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("an existing token without its PIN file: %v", err)
	}
	write(file, strings.Replace(text, "hizo-n1", "other", 1))
	if err := (&softhsmCmd{Config: file, Dir: filepath.Join(dir, "other")}).Run(quiet); err != nil {
		t.Fatal(err)
	}
	other := pkcs11.Config{Module: module, TokenLabel: "other", PINFile: pin}
	if _, err := pkcs11.Open(other); !errors.Is(err, seal.ErrNoToken) ||
		!strings.Contains(err.Error(), softhsm.ConfEnv) {
		t.Errorf("with the directory of another token: %v", err)
	}
	t.Setenv(softhsm.ConfEnv, filepath.Join(dir, "other", "softhsm2.conf"))
	if s, err = pkcs11.Open(other); err != nil || s.Close() != nil {
		t.Errorf("with the generated PIN: %v", err)
	}
}

// As with `hizo`, a command-line error exits with 1 and names the help command.
func TestUsage(t *testing.T) {
	hizod, err := buildServer()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(hizod, "dev", "extra")
	out, _ := cmd.CombinedOutput()
	if code := cmd.ProcessState.ExitCode(); code != 1 ||
		string(out) != "hizod: unexpected argument extra: see `hizod dev --help`\n" {
		t.Errorf("exit code %d, output %q", code, out)
	}
}

func TestHelpGroupsCommands(t *testing.T) {
	hizod, err := buildServer()
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(hizod, "--help").CombinedOutput()
	order := regexp.MustCompile(`(?s)\nRun:\n +server .* dev .* check .* health .*\nDisaster recovery:\n.*\nSetup:\n`)
	if err != nil || !order.Match(out) {
		t.Errorf("%v:\n%s", err, out)
	}
}

// Commands that are not a node hold keys too, so they write no core dump either.
func TestCommandsDisableCoreDumps(t *testing.T) {
	hizod, err := buildServer()
	if err != nil {
		t.Fatal(err)
	}
	// The key is read from a FIFO, so opening it returns once the command is running.
	key := filepath.Join(t.TempDir(), "key")
	if err := syscall.Mkfifo(key, 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), hizod, "tpm", "approve", "--key", key, "7="+strings.Repeat("ab", 32))
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cmd.Wait() }()
	w, err := os.OpenFile(key, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	limits, err := os.ReadFile(fmt.Sprintf("/proc/%d/limits", cmd.Process.Pid))
	if !regexp.MustCompile(`core file size +0 +0 `).Match(limits) {
		t.Errorf("%s%v", limits, err)
	}
}

func TestErrorsHaveNoControlCharacters(t *testing.T) {
	hizod, err := buildServer()
	if err != nil {
		t.Fatal(err)
	}
	out, _ := exec.Command(hizod, "check", "--config", "/none/\a").CombinedOutput()
	if !strings.Contains(string(out), "/none/\uFFFD") {
		t.Errorf("%q", out)
	}
}
