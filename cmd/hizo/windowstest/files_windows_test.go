package windowstest

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func login() *exec.Cmd {
	cmd := hizo("login --user admin --password-stdin")
	cmd.Stdin = strings.NewReader(
		strings.TrimSpace(string(must(os.ReadFile(filepath.Join(cluster, "admin.password"))))) + "\r\n")
	return cmd
}

func TestTokenIsLocalAndPrivate(t *testing.T) {
	t.Setenv("LocalAppData", inNewFolder(t))
	t.Setenv("HIZO_TOKEN_FILE", "") // Setenv restores the variable after the test
	check(os.Unsetenv("HIZO_TOKEN_FILE"))
	t.Setenv("HIZO_CONTEXT", "dev")
	expect(t, login(), 0, "admin")
	const token = `hizo\contexts\dev\token`
	if _, err := os.Stat(token); err != nil || others(token) {
		t.Errorf("the token is missing, or others can read it: %v", err)
	}
	expect(t, hizo("logout"), 0, "")
}

func TestModesAreNotChecked(t *testing.T) {
	if out, err := hizo("whoami").CombinedOutput(); err != nil || strings.Contains(string(out), "chmod") {
		t.Errorf("%v\n%s", err, out)
	}
	inNewFolder(t)
	check(os.WriteFile("bootstrap", []byte("?"), 0o600))
	expect(t, hizo("cluster init --bootstrap bootstrap --key-holder x --threshold 1 --out init"), 1,
		"not of the form that a node writes")
}

func TestLoginWhileTheTokenIsOpen(t *testing.T) {
	t.Setenv("HIZO_TOKEN_FILE", filepath.Join(inNewFolder(t), "token"))
	open := must(os.Create("token"))
	cmd := login()
	ended := make(chan struct{})
	go func() { defer close(ended); expect(t, cmd, 0, "admin") }()
	// Keep the file open until its temporary replacement has existed for a while, so that the
	// rename must be retried.
	for waited := 0; waited < 10; waited += len(must(filepath.Glob(".hizo-*"))) {
		select {
		case <-ended:
			t.Fatal("the login did not wait for the file")
		case <-time.After(20 * time.Millisecond):
		}
	}
	check(open.Close())
	<-ended
	expect(t, hizo("whoami"), 0, "admin")
}

func TestBytesStayBytes(t *testing.T) {
	inNewFolder(t)
	const value = "\x00\xff\x1aé\r\n"
	put := hizo("secret put ml/binary key=-")
	put.Stdin = strings.NewReader(value)
	expect(t, put, 0, "ends with a newline.*key alone.*key=@FILE")
	expect(t, hizo("secret get ml/binary --field key --out key.bin"), 0, "^$")
	if got, err := os.ReadFile("key.bin"); string(got) != value || others("key.bin") {
		t.Errorf("the file differs, or others can read it: %q, %v", got, err)
	}
}

func TestOtherCommands(t *testing.T) {
	inNewFolder(t)
	expect(t, hizo("completion powershell"), 0, "Register-ArgumentCompleter -Native")
	expect(t, hizo("cluster status"), 0, "leader")
	expect(t, hizo("audit export --output log.jsonl"), 0, "")
	expect(t, hizo("audit verify log.jsonl"), 0, "verified")
	expect(t, hizo("auth cert issue workload/ml/train --cert train.pem --key train.key"), 0, "")
	if others("train.key") || !others("train.pem") {
		t.Error("the key must be private, and the certificate must have the permissions of its folder")
	}
}

// On Windows, a path can be neither absolute nor relative to the working directory.
func TestConfigPathWithoutDriveOrRoot(t *testing.T) {
	dir := inNewFolder(t)
	check(os.WriteFile("a.yaml", []byte("vaults: {ml: {}}"), 0o600))
	drive := filepath.VolumeName(dir)
	for _, path := range []string{dir[len(drive):], drive + "a.yaml"} {
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		expect(t, exec.CommandContext(ctx, "hizo", "config", "check", path), 0, "valid objects +1")
		cancel()
	}
}
