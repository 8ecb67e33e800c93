package chaos

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hizo/hizo/chaos/overlay"
)

var olderHizod = flag.String("older", "", "a hizod of feature level 3 or lower for TestBackToABuildWithoutJournal_Slow; default: this source, held at level 3")

// Until the last node is upgraded, no node has a journal, and a killed node can go back to the older build. Afterwards all have one,
// and the older build refuses to start, also after a kill.
func TestBackToABuildWithoutJournal_Slow(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts processes; not with -short")
	}
	older := *olderHizod
	if older == "" {
		older = filepath.Join(t.TempDir(), "hizod-older")
		file, err := overlay.Write("..", filepath.Dir(older), []overlay.Edit{
			{File: "cluster/node.go", Old: "func (cfg *Config) fill() {\n", New: "func (cfg *Config) fill() {\n	cfg.Level = 3\n"},
		})
		if err == nil {
			err = overlay.Build(t.Context(), "..", file, "./cmd/hizod", older)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	l := newLabOf(t, older, 3, func(n *node) { n.program = older })
	l.must("", "vault", "create", "ml")
	written := 0
	replace := func(n *node, program string) {
		n.end(syscall.SIGKILL)
		n.program = program
		n.start()
		l.awaitUnsealed(n)
		l.must("the value", "secret", "put", fmt.Sprint("ml/", written), "f=-")
		written++
	}
	journal := func(n *node) error { _, err := os.Stat(n.path("data", "raft.journal")); return err }

	first := l.nodes[0]
	replace(first, "")
	replace(l.nodes[1], "")
	replace(first, older)
	replace(first, "")
	for _, n := range l.nodes {
		if journal(n) == nil {
			t.Errorf("%s has a journal in the middle of the upgrade", n.name)
		}
	}
	replace(l.nodes[2], "")
	for _, n := range l.nodes {
		l.await(n.name+" has a journal", func() error { return journal(n) })
	}
	first.end(syscall.SIGKILL)
	first.program = older
	first.failsToStart("the cluster is at feature level")
	first.program = ""
	first.start()
	l.awaitUnsealed(first)
	for i := range written {
		if got := l.must("", "secret", "get", fmt.Sprint("ml/", i), "--field", "f"); got != "the value" {
			t.Errorf("secret %d is %q", i, got)
		}
	}
}
