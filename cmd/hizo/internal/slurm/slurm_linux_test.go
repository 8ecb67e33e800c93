package slurm

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func rootsDir(t *testing.T) string {
	dir := t.TempDir()
	if err := onlyRootWrites(dir); err != nil {
		t.Skip("needs root: ", err)
	}
	return dir
}

func TestJobOfRejectsOddNames(t *testing.T) {
	for _, c := range []struct {
		id, node, uid string
		ok            bool
	}{
		{"7", "gpu-1.lab", "1000", true}, {"", "n", "1", false}, {"../7", "n", "1", false}, {"7", "n/..", "1", false},
		{"7", "n\n", "1", false}, {"7", "", "1", false}, {"7", "n", "", false}, {"7", "n", "-1", false},
		{"7", "n", "4294967295", false},
	} {
		env := map[string]string{"SLURM_JOB_ID": c.id, "SLURMD_NODENAME": c.node, "SLURM_JOB_UID": c.uid}
		if _, err := JobOf(func(name string) string { return env[name] }); (err == nil) != c.ok {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestRootAvoidsDirectoriesOfOtherUsers(t *testing.T) {
	job := Job{ID: "7", Node: "n", UID: 1000}
	for name, spoil := range map[string]func(dir string) error{
		"of a user": func(dir string) error { return os.Chown(dir, 1000, 0) },
		"writable":  func(dir string) error { return os.Chmod(dir, 0o775) },
		"a link": func(dir string) error {
			must(t, os.Rename(dir, dir+".real"))
			return os.Symlink(dir+".real", dir)
		},
	} {
		for _, where := range []string{"", job.name()} {
			run := filepath.Join(rootsDir(t), "run")
			must(t, job.Begin(run, "first"))
			must(t, spoil(filepath.Join(run, where)))
			began := job.Begin(run, "second")
			_, _, ended := job.End(run)
			if token, _ := os.ReadFile(filepath.Join(run, job.name(), tokenFile)); began == nil || ended == nil ||
				string(token) != "first\n" {
				t.Errorf("run/%s is %s: Begin: %v; End: %v; token %q", where, name, began, ended, token)
			}
		}
	}
}

func TestSetupKeepsAndGuardsItsKey(t *testing.T) {
	dir := rootsDir(t)
	must(t, write(dir, "hizo", 0o755, nil))
	site, program := Site{
		Issuer: "https://s", MaxAgeSeconds: 60, Addrs: []string{"[::1]:7300"},
	}, filepath.Join(dir, "hizo")
	keyID := func() string {
		must(t, site.Write(dir, program))
		opened, err := Open(dir)
		must(t, err)
		return opened.key.KeyID
	}
	if first, second := keyID(), keyID(); first != second {
		t.Error("the second setup has replaced the key")
	}
	if site.Write(filepath.Join(dir, "it's"), program) == nil {
		t.Error("a quote got into the scripts")
	}
	must(t, os.Chown(program, 1000, 0))
	if site.Write(dir, program) == nil {
		t.Error("root would run a user's program")
	}
	must(t, os.Chmod(filepath.Join(dir, keyFile), 0o640))
	if _, err := Open(dir); err == nil {
		t.Error("a key that others can read is used")
	}
}

func TestExportAll(t *testing.T) {
	got := ExportAll([]string{"A=NONE", "SLURM_EXPORT_ENV=A=1", "SRUN_EXPORT_ENV=ALL,B=2"})
	if !slices.Equal(got, []string{"A=NONE", "SLURM_EXPORT_ENV=ALL", "SRUN_EXPORT_ENV=ALL,B=2"}) {
		t.Error(got)
	}
}
