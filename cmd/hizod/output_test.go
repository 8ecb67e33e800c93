package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/crypto/seal/swtpm"
	"github.com/hizo/hizo/crypto/testenv"
	"github.com/hizo/hizo/transport/freeport"
)

// quiet is an output that discards the result of a command.
var quiet = output{stdout: io.Discard}

// jsonField parses `printed`, which must be exactly one JSON object, and returns the named field.
func jsonField(t *testing.T, printed []byte, name string) any {
	t.Helper()
	var object map[string]any
	if err := json.Unmarshal(printed, &object); err != nil || object[name] == nil {
		t.Fatalf("want a JSON object with the field %q, got %q (%v)", name, printed, err)
	}
	return object[name]
}

// jsonCommands lists the command lines to test, in the order in which they run. Each entry names a
// field that the command's JSON output must have. For a long-running command, the entry names an
// expected log message instead.
var jsonCommands = []struct{ command, args, field, logs string }{
	{command: "--version", field: "version"},
	{command: "check", args: "--config software.yaml", field: "valid"},
	{command: "check", args: "--config software.yaml --token", field: "signs_per_second"},
	{command: "identity", args: "--config software.yaml", field: "fingerprint"},
	{command: "web-request", args: "--config software.yaml", field: "csr_pem"},
	{command: "health", args: "--config probe.yaml", field: "status"},
	{command: "server", args: "--config software.yaml", logs: "waits to be initialized"},
	{command: "dev", args: "--nodes 1 --hsm software", logs: "the cluster is ready"},
	{command: "recover", args: "--config hizo-dev/nodes/1/config.yaml", field: "report"},
	{
		command: "pgbouncer", logs: "listening",
		args: "--listen 127.0.0.1:0 --no-tls --auth-file key.pem --key-file key.pem --pid-file pid --roles app",
	},
	{command: "softhsm", args: "--dir hsm --config hsm.yaml", field: "serial"},
	{command: "tpm prepare", args: "--config tpm.yaml", field: "fingerprint"},
	{command: "tpm boot-state", args: "--config boot.yaml", field: "boot_state"},
	{command: "tpm approve", args: "--key key.pem 7=" + strings.Repeat("ab", 32), field: "approval"},
	{command: "tpm remove", args: "--config tpm.yaml --confirm n1", field: "removed"},
}

func TestEveryCommandHasAJSONTest(t *testing.T) {
	tested := map[string]bool{"restore": true} // by TestOldData, which has a backup and its shares
	for _, c := range jsonCommands {
		tested[c.command] = true
	}
	for _, n := range kong.Must(&cli{}).Model.Leaves(true) {
		if !tested[n.Path()] {
			t.Errorf("hizod %s is not in jsonCommands", n.Path())
		}
	}
}

func TestCommandsPrintJSON_Slow(t *testing.T) {
	testenv.Integration(t, "swtpm")
	testenv.Programs(t, "openssl")
	needs(t, "softhsm")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	hizod, err := buildServer()
	must(err)
	chip, err := swtpm.Start(t.TempDir())
	must(err)
	defer chip.Close()
	probe := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer probe.Close()
	ports, err := freeport.Range(3)
	must(err)

	dir := t.TempDir()
	const config = "{node: n1, data_dir: %s/data, disk: {reserve_mib: 0}, peers: {listen: '127.0.0.1:%d'}, " +
		"clients: {listen: '127.0.0.1:%d'}, %s}"
	for name, rest := range map[string]string{
		"software.yaml": fmt.Sprintf(
			"seal: {type: software}, web: {listen: '127.0.0.1:%d', name: hizo.example, certificate: %s/web.pem}",
			ports[2], dir),
		"hsm.yaml":   "seal: {type: pkcs11, pkcs11: {module: libsofthsm2.so, token_label: n1, pin_file: pin}}",
		"probe.yaml": fmt.Sprintf("seal: {type: software}, observe: {listen: '%s'}", probe.Listener.Addr()),
		"tpm.yaml":   fmt.Sprintf("seal: {type: tpm, tpm: {device: %s}}", chip.Socket),
		"boot.yaml": fmt.Sprintf("seal: {type: tpm, tpm: {device: %s, "+
			"boot: {pcrs: [7], approver_file: %s/key.pub, approvals_file: %[2]s/approvals}}}", chip.Socket, dir),
	} {
		must(os.WriteFile(filepath.Join(dir, name), fmt.Appendf(nil, config, dir, ports[0], ports[1], rest), 0o600))
	}
	keys := exec.Command("sh", "-ec", "umask 077; openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 "+
		"-out key.pem; openssl pkey -in key.pem -pubout -out key.pub")
	keys.Dir = dir
	must(keys.Run())

	for _, c := range jsonCommands {
		t.Run(c.command, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), hizod, strings.Fields(c.command+" "+c.args+" --json")...)
			cmd.Dir = dir
			if c.logs != "" {
				waitForJSONLog(t, cmd, c.logs)
				return
			}
			var stderr bytes.Buffer
			cmd.Stderr = &stderr
			printed, err := cmd.Output()
			if err != nil {
				t.Fatalf("%v: %s", err, &stderr)
			}
			jsonField(t, printed, c.field)
		})
	}
}

// waitForJSONLog runs cmd until it logs the given message in JSON. All earlier log lines must be
// JSON too.
func waitForJSONLog(t *testing.T, cmd *exec.Cmd, message string) {
	log, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer time.AfterFunc(2*time.Minute, func() { _ = cmd.Process.Kill() }).Stop()
	defer func() {
		_ = cmd.Process.Signal(os.Interrupt)
		_ = cmd.Wait() // the exit code after a signal is not tested here
	}()
	for d := json.NewDecoder(log); ; {
		var line struct{ Msg string }
		if err := d.Decode(&line); err != nil {
			rest, _ := io.ReadAll(d.Buffered())
			t.Fatalf("waiting for %q: %v: %s", message, err, rest)
		}
		if strings.Contains(line.Msg, message) {
			return
		}
	}
}

func TestReportIsReadFromJSON(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	if err := os.WriteFile(path, []byte(`{"node":"n2","report":"hizorecover1abc","voters":[]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := readReport(path); got != "hizorecover1abc" {
		t.Errorf("got %q, %v", got, err)
	}
}
