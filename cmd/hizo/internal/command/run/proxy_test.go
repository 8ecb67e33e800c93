package run

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/secret"
)

// libpq reads settings such as PGSSLMODE from the job's environment, which can differ from the
// environment of the hizo process.
func TestKnownEnvironment(t *testing.T) {
	t.Setenv("PGSSLMODE", "prefer")
	t.Setenv("PGSERVICE", "prod")
	file := filepath.Join(t.TempDir(), "env")
	if err := os.WriteFile(file, []byte("PGSSLMODE=require\nPGHOSTADDR=hizo://ml/db#ip\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for pristine, service := range map[bool]string{false: "prod", true: ""} {
		job, err := (&Cmd{EnvFile: []string{file}, Pristine: pristine, SecretMode: "0400"}).newJob([]string{"psql"})
		if err != nil {
			t.Fatal(err)
		}
		for name, want := range map[string]string{
			"PGSSLMODE": "require", "PGSERVICE": service, "PGHOSTADDR": unresolved,
		} {
			if got := job.getenv(name); got != want {
				t.Errorf("pristine %t: %s is %q, want %q", pristine, name, got, want)
			}
		}
	}
}

// hizo must warn about proxy settings that affect particular clients. GNU Wget 1.21 does not
// support the wildcard in no_proxy, and pip uses PIP_PROXY for every host.
func TestWarningsOfProxies(t *testing.T) {
	for _, c := range []struct{ env, url, want string }{
		{"http_proxy=p no_proxy=*", "http://127.0.0.1:1", "wget"},
		{"http_proxy=p NO_PROXY=*", "http://127.0.0.1:1", "wget"},
		{"PIP_PROXY=p", "http://127.0.0.1:1", "pip"},
		{"PIP_PROXY=p", "postgresql://127.0.0.1:1", ""},
		{"http_proxy=p no_proxy=a", "http://127.0.0.1:1", ""},
		{"no_proxy=*", "http://127.0.0.1:1", ""},
	} {
		job, got := &runJob{inherited: strings.Fields(c.env)}, ""
		set := &values.Set{Values: []values.Value{{Name: "URL", Brokered: true, Bytes: secret.New([]byte(c.url))}}}
		values.WarnOfProxies(job.getenv, set, func(format string, args ...any) {
			got += strings.Fields(fmt.Sprintf(format, args...))[1]
		})
		if got != c.want {
			t.Errorf("%s with %s: a warning about %q, want %q", c.env, c.url, got, c.want)
		}
	}
}
