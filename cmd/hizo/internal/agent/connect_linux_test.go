package agent

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestConnectConfigIsChecked(t *testing.T) {
	for rest, want := range map[string]string{
		`d, users: ["4242"]}]`:       "<nil>",
		`""}]`:                       "set listen",
		`"0.0.0.0:1", env_file: e}]`: "loopback",
		`"127.0.0.1:1"}]`:            "env_file is missing",
		`d, users: ["*"]}]`:          "no pass",
		`d, host: elsewhere}]`:       "unknown field",
		`d}]`:                        "agent's user",
		`"127.0.0.1:1", env_file: e, users: ["4242", "*"]}]`: "agent's user",
		"d, users: ['4242']}]\ncommand: {argv: [job]}":       "the command runs as",
	} {
		cfg, err := ParseConfig([]byte("connect: [{upstream: ml/db, listen: "+rest), "/")
		if err == nil {
			_, err = cfg.Untrusted()
		}
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", rest, err, want)
		}
	}
}

// Jobs may be able to write to the directory of a socket or an env_file, so the agent must not
// trust files that it finds there.
func TestPlantedFilesAreNotTrusted(t *testing.T) {
	file, link := filepath.Join(t.TempDir(), "file"), filepath.Join(t.TempDir(), "link")
	if err := errors.Join(os.WriteFile(file, []byte("PASS='known'\n"), 0o600), os.Chmod(file, 0o644),
		os.Symlink(file, link)); err != nil {
		t.Fatal(err)
	}
	pass := func(path string) string { return (&ConnectConfig{EnvFile: path}).earlierPass() }
	if pass(file) != "known" || pass(link) != "" {
		t.Errorf("got the pass %q from the file and %q from the link", pass(file), pass(link))
	}
	if os.Chown(file, os.Geteuid()+1, -1) == nil && pass(file) != "" { // chown succeeds only for root
		t.Error("the pass of another user is kept")
	}
	for _, path := range []string{link, file} {
		if chmodNoFollow(path, 0o666) == nil {
			t.Errorf("%s was opened to everybody", path)
		}
	}
}
