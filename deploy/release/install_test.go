package release_test

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hizo/hizo/crypto/testenv"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, content string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	testenv.WriteProgram(t, path, []byte(content))
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	must(t, err)
	return string(b)
}

// newRelease serves a fake release over HTTP, and returns its directory and URL. Each packaged file
// contains only the name of its archive. `make e2e SUITE=dist` tests a real release.
func newRelease(t *testing.T) (dir, url string) {
	dir = filepath.Join(t.TempDir(), "a release")
	must(t, os.Mkdir(dir, 0o755))
	var sums strings.Builder
	for _, name := range []string{
		"hizo_1.2.3_darwin_arm64", "hizo_1.2.3_linux_amd64", "hizo_1.2.3_linux_arm64", "hizod_1.2.3_linux_amd64",
	} {
		program, _, _ := strings.Cut(name, "_")
		stage, archive := t.TempDir(), filepath.Join(dir, name+".tar.gz")
		files := []string{program, "man/" + program + ".1"}
		if program == "hizo" {
			files = append(files, "completions/hizo.bash", "completions/hizo.zsh", "completions/hizo.fish")
		}
		for _, file := range files {
			write(t, filepath.Join(stage, file), name)
		}
		must(t, exec.Command("tar", append([]string{"-czf", archive, "-C", stage}, files...)...).Run())
		fmt.Fprintf(&sums, "%x  %s.tar.gz\n%064d  %[2]s.cdx.json\n", sha256.Sum256([]byte(read(t, archive))), name, 0)
	}
	write(t, filepath.Join(dir, "SHA256SUMS"), sums.String())
	server := httptest.NewServer(http.FileServer(http.Dir(dir)))
	t.Cleanup(server.Close)
	return dir, server.URL
}

// machine describes a simulated machine for install.sh: the shell that runs the script, the output
// of uname, and the tools that exist besides the basic ones.
type machine struct{ shell, system, processor, tools string }

var debian = machine{"dash", "Linux", "x86_64", "curl sha256sum"}

// install pipes install.sh into the shell. The installation prefix already contains an old client.
func (m machine) install(t *testing.T, args ...string) (prefix, output string, err error) {
	prefix, bin, temp := filepath.Join(t.TempDir(), "a prefix"), t.TempDir(), t.TempDir()
	shell := strings.Fields(m.shell)
	if shell[0] == "busybox" {
		testenv.Integration(t, "busybox")
	}
	testenv.Programs(t, shell[0])
	for _, tool := range strings.Fields("awk cat chmod cp grep gzip mkdir mktemp mv rm tar " + m.tools) {
		source := tool
		if shell[0] == "busybox" {
			source = "busybox"
		}
		must(t, os.Symlink(testenv.Programs(t, source), filepath.Join(bin, tool)))
	}
	write(t, filepath.Join(prefix, "bin/hizo"), "old")
	cmd := exec.Command(shell[0], append(append(shell[1:], "-s", "--", "--prefix", prefix), args...)...)
	cmd.Env = []string{"PATH=" + bin, "TMPDIR=" + temp}
	uname := fmt.Sprintf("uname() { if [ $1 = -s ]; then echo %s; else echo %s; fi; }\n", m.system, m.processor)
	cmd.Stdin = strings.NewReader(uname + read(t, "install.sh"))
	out, err := cmd.CombinedOutput()
	if left, _ := os.ReadDir(temp); len(left) > 0 {
		t.Errorf("temporary files are left: %v", left)
	}
	return prefix, string(out), err
}

func TestInstall(t *testing.T) {
	dir, url := newRelease(t)
	for platform, m := range map[string]machine{
		"linux_amd64":  debian,
		"linux_arm64":  {"busybox sh", "Linux", "aarch64", "wget sha256sum"},
		"darwin_arm64": {"bash --posix", "Darwin", "arm64", "curl shasum"},
	} {
		t.Run(platform, func(t *testing.T) {
			for _, release := range []string{dir, url + "/"} {
				prefix, out, err := m.install(t, release)
				if err != nil || !strings.Contains(out, "export PATH=") {
					t.Fatalf("%s: %v\n%s", release, err, out)
				}
				for _, file := range []string{"bin/hizo", "share/man/man1/hizo.1", "share/zsh/site-functions/_hizo"} {
					if got := read(t, filepath.Join(prefix, file)); got != "hizo_1.2.3_"+platform {
						t.Errorf("%s comes from %s", file, got)
					}
				}
			}
		})
	}
	prefix, out, err := debian.install(t, "--server", url)
	if _, missing := exec.LookPath(filepath.Join(prefix, "bin/hizod")); err != nil || missing != nil {
		t.Errorf("--server: %v, %v\n%s", err, missing, out)
	}
}

func TestInstallRejects(t *testing.T) {
	dir, url := newRelease(t)
	write(t, filepath.Join(dir, "hizod_1.2.3_linux_amd64.tar.gz"),
		read(t, filepath.Join(dir, "hizo_1.2.3_linux_arm64.tar.gz")))
	for want, c := range map[string]struct {
		machine
		args string
	}{
		"does not have the sum":    {debian, "--server " + url},
		"could not get SHA256SUMS": {debian, url + "/missing"},
		"use https":                {debian, "http://localhost.invalid"},
		"usage:":                   {debian, ""},
		"can't be checked":         {machine{"dash", "Linux", "x86_64", "curl"}, url},
		"hizo for darwin/amd64":    {machine{"dash", "Darwin", "x86_64", debian.tools}, url},
		"the architecture riscv64": {machine{"dash", "Linux", "riscv64", debian.tools}, url},
	} {
		prefix, out, err := c.install(t, strings.Fields(c.args)...)
		if err == nil || !strings.Contains(out, want) {
			t.Errorf("want a failure with %q, got %v\n%s", want, err, out)
		}
		if read(t, filepath.Join(prefix, "bin/hizo")) != "old" {
			t.Errorf("%s: the old client was replaced", want)
		}
	}
}

// The installer must not follow a redirect to plain HTTP, where an attacker could replace both the
// archive and its checksum.
func TestInstallRejectsRedirectToHTTP(t *testing.T) {
	_, url := newRelease(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, url+r.URL.Path, http.StatusFound)
	}))
	defer server.Close()
	for _, m := range []machine{debian, {"busybox sh", "Linux", "x86_64", "wget sha256sum"}} {
		if _, out, err := m.install(t, server.URL); err == nil || !strings.Contains(out, "could not get SHA256SUMS") {
			t.Errorf("%s: %v\n%s", m.tools, err, out)
		}
	}
}

// The wheel and the chart cannot read VERSION, so they repeat it.
func TestOneVersion(t *testing.T) {
	version := strings.TrimSpace(read(t, "../../VERSION"))
	for _, want := range []struct{ file, line string }{
		{"api/python/pyproject.toml", `version = "` + version + `"`},
		{"deploy/helm/hizo/Chart.yaml", "version: " + version},
		{"deploy/helm/hizo/Chart.yaml", "appVersion: " + version},
	} {
		if !strings.Contains(read(t, "../../"+want.file), "\n"+want.line+"\n") {
			t.Errorf("%s lacks the line %q", want.file, want.line)
		}
	}
}
