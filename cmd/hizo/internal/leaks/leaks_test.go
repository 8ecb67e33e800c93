package leaks

import (
	"strings"
	"testing"
	"time"
)

func TestSettingsAreNotSearchedUnlessNamedLikeCredentials(t *testing.T) {
	for entry, want := range map[string]bool{
		"STAGE=production":                  true,
		"BIND=127.0.0.1:7300":               true,
		"ACCEPT=application/json":           true,
		"MODEL_ID=meta-llama/Llama-3.1-8B":  true,
		"EMBEDDING=text-embedding-3-small":  true,
		"DB_PASSWORD=postgres":              false,
		"MODEL_TOKEN=abcd-efgh-ijkl":        false,
		"MODEL_HUB=hf_Qm7xT2vLp9RkW4sYb8Nc": false,
		"smtp=abcd-efgh-ijkl-mnop":          false,
		"value=qhzkwmvbtrxcplds":            false,
	} {
		if name, value, _ := strings.Cut(entry, "="); isSetting(name, value) != want {
			t.Errorf("isSetting(%s) = %v", entry, !want)
		}
	}
}

func TestIgnoredPaths(t *testing.T) {
	ignore := Ignore{"*.db", "data/raw", "/top"}
	for path, want := range map[string]bool{
		"a.db": true, "x/y/a.db": true, "./data/raw/a": true, "top/a": true,
		"x/data/raw/a": false, "data/raw2": false, "x/top": false, "..": false, "/": false,
		"../a.db": false, "/x.db/out": false, "../leaks/a.db": true,
	} {
		if ignore.hasPath(path) != want {
			t.Errorf("hasPath(%s) = %v", path, !want)
		}
	}
}

func TestProgressBar(t *testing.T) {
	var out strings.Builder
	p := &progress{out: &out, start: time.Now().Add(-time.Hour)}
	p.total.Store(2e9)
	p.advance(5e8)
	p.clear()
	if want := "\r[=======                       ]  25%  500.0 MB of 2.0 GB\x1b[K\r\x1b[K"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}
