package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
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
	}{{me, 0o700, 0o400, true}, {other, 0o755, 0o600, false}, {other, 0o755, 0o604, true}, {other, 0o710, 0o640, true}, {other, 0o700, 0o644, false}} {
		if err := errors.Join(os.Chmod(dir, tc.dir), os.Chmod(file, tc.file)); err != nil {
			t.Fatal(err)
		}
		for i, login := range []jobLogin{
			{}, {Cert: "cert", Key: link}, {LoginWorkload: "w", SecretIDFile: link},
			{workloadLogin: workloadLogin{Kubernetes: true}}, {workloadLogin: workloadLogin{WorkloadToken: link}},
		} {
			s := &session{g: &Globals{}}
			if i == 0 {
				s.g.TokenFile = link
			}
			if err := login.exposure(s, tc.uid); strings.Contains(fmt.Sprint(err), file) != tc.named || (err != nil) != tc.named {
				t.Errorf("%+v, login %d: %v", tc, i, err)
			}
		}
	}
	if path := readableBy(me, descriptorPath(r)); path != "" {
		t.Errorf("a pipe counts as the file %s", path)
	}
	if memoryExposure(0) == nil {
		t.Error("root is accepted")
	}
	for _, login := range []workloadLogin{{GitHub: true}, {GitLab: "TOKEN"}, {SPIFFE: true}, {SPIFFEJWT: true}} {
		if err := (&jobLogin{workloadLogin: login}).exposure(nil, me); !strings.Contains(fmt.Sprint(err), "the identity") {
			t.Errorf("%+v: %v", login, err)
		}
	}
}
