package joblogin

import (
	"crypto/rand"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/launch"
)

func TestUntrustedNamesTheFile(t *testing.T) {
	dir, err := os.MkdirTemp("/tmp", "") // other users can't enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	file, link := filepath.Join(dir, "login"), filepath.Join(t.TempDir(), "link")
	r, w, err := os.Pipe()
	if err := errors.Join(err, w.Close(), os.WriteFile(file, nil, 0o600), os.Symlink(file, link)); err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	t.Setenv("HIZO_KUBERNETES_TOKEN_FILE", link)
	me, other := os.Geteuid(), os.Geteuid()+1
	for _, tc := range []struct {
		uid       int
		dir, file os.FileMode
		named     bool
	}{
		{me, 0o700, 0o400, true}, {other, 0o755, 0o600, false}, {other, 0o755, 0o604, true},
		{other, 0o710, 0o640, true}, {other, 0o700, 0o644, false},
	} {
		if err := errors.Join(os.Chmod(dir, tc.dir), os.Chmod(file, tc.file)); err != nil {
			t.Fatal(err)
		}
		for i, login := range []Job{
			{}, {Cert: "cert", Key: link}, {LoginWorkload: "ml/w", SecretIDFile: link},
			{Federated: Federated{Kubernetes: true}}, {Federated: Federated{WorkloadToken: link}},
		} {
			s := &cli.Session{Flags: &cli.Globals{}}
			if i == 0 {
				s.Flags.TokenFile = link
			}
			if err := login.CheckExposure(s, tc.uid); strings.Contains(fmt.Sprint(err), file) != tc.named ||
				(err != nil) != tc.named {
				t.Errorf("%+v, login %d: %v", tc, i, err)
			}
		}
	}
	if path := readableBy(me, launch.DescriptorPath(r)); path != "" {
		t.Errorf("a pipe counts as the file %s", path)
	}
	if memoryExposure(0) == nil {
		t.Error("root is accepted")
	}
	for _, login := range []Federated{
		{GitHub: true}, {GitLab: "TOKEN"}, {SPIFFE: true}, {SPIFFEJWT: true}, {AWS: true}, {GCP: true}, {Azure: true},
	} {
		if err := (&Job{Federated: login}).CheckExposure(nil, me); !strings.Contains(fmt.Sprint(err), "the identity") {
			t.Errorf("%+v: %v", login, err)
		}
	}
}

func TestUntrustedFindsCopiesOfTheLogin(t *testing.T) {
	own, variable, argument := "a.b."+rand.Text(), "a.b."+rand.Text(), "a.b."+rand.Text()
	shell := exec.Command("sh", "-c", "echo; read line", argument)
	shell.Env = []string{"ID=" + variable}
	in, inErr := shell.StdinPipe()
	out, outErr := shell.StdoutPipe()
	if err := errors.Join(inErr, outErr, shell.Start()); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = in.Close(), shell.Wait() }()
	if _, err := out.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	t.Setenv("COPY", own)
	dir, file := fmt.Sprint("/proc/", shell.Process.Pid), filepath.Join(t.TempDir(), "login")
	login := Federated{WorkloadToken: file, RejectCopies: true}
	for credential, want := range map[string]string{
		own: "the variable COPY", variable: dir + "/environ", argument: dir + "/cmdline",
	} {
		if err := os.WriteFile(file, []byte(credential), 0o600); err != nil {
			t.Fatal(err)
		}
		s := &cli.Session{Flags: &cli.Globals{}}
		byID := (&Job{LoginWorkload: "ml/w", Federated: login, SecretIDFile: file}).bySecretID(s)
		_, byToken := (&Job{Federated: login}).checkedToken(t.Context(), s, client.Config{})
		if got := fmt.Sprint(byID, byToken); strings.Count(got, want) != 2 || strings.Contains(got, credential) {
			t.Errorf("got %s, want %s twice", got, want)
		}
	}
	if err := login.checkNoCopy(rand.Text()); err != nil {
		t.Error(err)
	}
}

func TestUntrustedFindsTheLoginInFilesThatTheJobGets(t *testing.T) {
	credential, path := rand.Text(), filepath.Join(t.TempDir(), "login")
	if err := os.WriteFile(path, []byte(credential+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	login := Federated{RejectCopies: true, EnvFileText: "ID=" + credential}
	if err := login.checkNoCopy(credential); !strings.Contains(fmt.Sprint(err), "--env-file") {
		t.Errorf("an env file: %v", err)
	}
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	login = Federated{RejectCopies: true}
	if err := login.checkNoCopy(credential); !strings.Contains(fmt.Sprint(err), fmt.Sprint("descriptor ", file.Fd())) {
		t.Errorf("an open file: %v", err)
	}
}

func TestUntrustedFindsCopiesOfOtherLogins(t *testing.T) {
	key := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte(rand.Text() + rand.Text())}))
	file := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(file, []byte(key), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("COPY", strings.ReplaceAll(key, "\n", " "))
	job := Job{Federated: Federated{RejectCopies: true}, Cert: file, Key: file}
	if _, err := job.loadCertificate(t.Context()); !strings.Contains(fmt.Sprint(err), "the variable COPY") {
		t.Errorf("a private key: %v", err)
	}
	job = Job{Federated: Federated{RejectCopies: true}}
	if _, err := job.newClient(&cli.Session{Flags: &cli.Globals{TokenFile: file}}); !strings.Contains(fmt.Sprint(err), "--untrusted") {
		t.Errorf("a token file: %v", err)
	}
}
