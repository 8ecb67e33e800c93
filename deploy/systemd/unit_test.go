// Package systemd holds no product code: it tests the unit that the Debian package installs.
package systemd

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/hizo/hizo/crypto/testenv"
)

// block returns the content that the deployment guide writes to the named file. It is the text of
// the guide's first here-document for that file.
func block(t *testing.T, readme, file string) string {
	t.Helper()
	_, rest, ok := strings.Cut(readme, "cat > "+file+" <<'END'\n")
	text, _, end := strings.Cut(rest, "END\n")
	if !ok || !end {
		t.Fatalf("deploy.md no longer writes %s", file)
	}
	return text
}

// TestSecurity checks the `systemd-analyze security` scores that deploy.md states. It fails if a
// change to the unit raises or lowers them.
func TestSecurity(t *testing.T) {
	testenv.Integration(t, "systemd-analyze")
	text, err := os.ReadFile("../../docs/operate/deploy.md")
	if err != nil {
		t.Fatal(err)
	}
	readme := string(text)
	promised := regexp.MustCompile(
		`score is \*\*([0-9.]+)\*\*, or \*\*([0-9.]+)\*\* with the .network\.conf. drop-in`).FindStringSubmatch(readme)
	if promised == nil {
		t.Fatal("deploy.md does not say the two scores")
	}
	unit, err := os.ReadFile("hizod.service")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		if err := os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("hizod.service", string(unit))
	score := func() string {
		t.Helper()
		cmd := exec.Command("systemd-analyze", "--no-pager", "security", "--offline=true",
			filepath.Join(dir, "hizod.service"))
		cmd.Env = append(os.Environ(), "LC_ALL=C")
		out, err := cmd.CombinedOutput()
		found := regexp.MustCompile(`Overall exposure level for hizod\.service: ([0-9.]+)`).FindSubmatch(out)
		if err != nil || found == nil {
			t.Fatalf("systemd-analyze: %v\n%s", err, out)
		}
		return string(found[1])
	}
	if got := score(); got != promised[1] {
		t.Errorf("the unit's exposure is %s; deploy.md says %s", got, promised[1])
	}
	write("hizod.service.d/network.conf", block(t, readme, "/etc/systemd/system/hizod.service.d/network.conf"))
	if got := score(); got != promised[2] {
		t.Errorf("with the guide's network.conf the exposure is %s; deploy.md says %s", got, promised[2])
	}
}

// TestVerify checks that systemd recognizes every setting in the unit file. At run time, systemd
// would only warn about an unknown setting and ignore it.
func TestVerify(t *testing.T) {
	testenv.Integration(t, "systemd-analyze")
	unit, err := os.ReadFile("hizod.service")
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "hizod.service")
	// Substitute /bin/true, because hizod is not installed on the test machine.
	text := strings.ReplaceAll(string(unit), "/usr/bin/hizod", "/bin/true")
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("systemd-analyze", "verify", "--man=no", "--recursive-errors=no", path)
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	out, err := cmd.CombinedOutput()
	if err != nil || len(out) > 0 {
		t.Errorf("systemd-analyze verify: %v\n%s", err, out)
	}
}
