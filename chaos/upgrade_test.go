package chaos

import (
	"errors"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hizo/hizo/chaos/overlay"
)

// nextLevel holds the source edits that simulate the next release. That release adds a feature
// level with a new Raft command, which a leader running that release proposes continuously. The new
// level also allows P-384 identity keys, and the release's software seal generates such keys.
var nextLevel = []overlay.Edit{
	{File: "crypto/identity/identity.go", Old: "return []Algorithm{\n", New: `return []Algorithm{
		{Level: 2, Hash: crypto.SHA384, TLS: tls.ECDSAWithP384AndSHA384, X509: x509.ECDSAWithSHA384, fits: onCurve(elliptic.P384())},
`},
	{File: "crypto/seal/software/software.go", Old: "GenerateKey(elliptic.P256()", New: "GenerateKey(elliptic.P384()"},
	{File: "crypto/seal/software/software.go", Old: " || key.Curve != elliptic.P256()", New: ""},
	{
		File: "crypto/seal/software/software.go", Old: "CheckDigest(digest, opts); err != nil",
		New: "CheckDigest(digest, opts); err != nil && s.key.Curve == elliptic.P256()",
	},

	{File: "fsm/level.go", Old: "const HighestLevel = 1", New: "const HighestLevel = 2"},
	{
		File: "fsm/kinds.go", Old: "	{Number: 180,",
		New: "	{Number: 179, Body: &LevelTest{}, Since: 2},\n	{Number: 180,",
	},
	{
		File: "fsm/level.go", Old: "// ObjLevel is",
		New: "type LevelTest struct{ N uint64 }\n\nfunc (*LevelTest) apply(*tx) outcome { return done() }\n\n// ObjLevel is",
	},
	{File: "cluster/leader.go", Old: "	wg.Go(func() { n.runLevelTask(ctx, term) })\n",
		New: `	wg.Go(func() { n.runLevelTask(ctx, term) })
	wg.Go(func() {
		for said := ""; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			_, err := term.Propose(ctx, &fsm.LevelTest{N: 1}, fsm.Audit{
				Action: "level.test", Resource: "cluster", Decision: fsm.Allowed,
			})
			if text := fmt.Sprint(err); text != said {
				said = text
				n.log.Info("level test", "outcome", text)
			}
		}
	})
`},
	{File: "cluster/leader.go", Old: "import (\n", New: "import (\n	\"fmt\"\n	\"github.com/hizo/hizo/fsm\"\n"},
}

var upgrade = flag.Bool("upgrade", false, "run TestRollingUpgrade, which compiles a second release")

// TestRollingUpgrade upgrades one node at a time to a build with a higher feature level, while
// clients write. No write may fail or be lost, and no old node may see an unknown command. After
// the last node is upgraded, the old build must fail to start. Only then can a node join with a key
// that uses the new signature algorithm.
func TestRollingUpgrade(t *testing.T) {
	if !*upgrade {
		t.Skip("compiles for minutes: run make e2e SUITE=upgrade")
	}
	t.Parallel()
	l := newTestbed(t, 3)
	next := filepath.Join(t.TempDir(), "hizod-next")
	dir := filepath.Dir(next)
	file, err := overlay.Write("..", dir, nextLevel)
	if err != nil {
		t.Fatal(err)
	}
	if err := overlay.Build(t.Context(), "..", file, "./cmd/hizod", next); err != nil {
		t.Fatal(err)
	}
	nextClient := filepath.Join(dir, "hizo-next")
	if err := overlay.Build(t.Context(), "..", file, "./cmd/hizo", nextClient); err != nil {
		t.Fatal(err)
	}
	l.must("", "vault", "create", "ml")
	p384 := l.joiner("n4")
	p384.program = next
	p384.giveToken(l.joinToken(p384.name, p384.identity()))

	w := l.startWriters(2)
	records := func(action string) int {
		r := l.hizo("", "audit", "search", "--action", action)
		if r.code != 0 && !strings.Contains(r.err, "no record has the action") { // this error only means that there are no such records
			t.Fatalf("search for %s: %s", action, r.err)
		}
		return strings.Count(r.out, action)
	}
	levels := func() string { return l.must("", "cluster", "members") }

	w.progress("writes come in")
	// Upgrade the leader first, to test a leader that runs the new build while its followers run
	// the old build.
	leader, others := l.leader()
	for i, n := range append([]*node{leader}, others...) {
		if i == 2 { // one old node is left, so the new leader's proposals are rejected
			l.await("a leader of the new build is rejected", func() error {
				if now, _ := l.leader(); now == n {
					l.must("", "cluster", "transfer-leader")
				}
				return within(leader.log()+others[0].log(),
					"this needs feature level 2, and the cluster is at 1: upgrade hizod on "+n.name)
			})
			p384.start()
			l.await("a key of the new algorithm is rejected", func() error {
				if now, _ := l.leader(); now == n {
					l.must("", "cluster", "transfer-leader")
				}
				return within(p384.log(),
					"this needs feature level 2, and the cluster is at 1: upgrade hizod on "+n.name)
			})
			p384.end(syscall.SIGTERM)
			w.progress("writes go on with mixed builds")
			if got := records("level.raise"); got != 0 {
				t.Errorf("the level rose while %s was of the old build", n.name)
			}
			if got := records("level.test"); got != 0 {
				t.Errorf("%d commands of the new level while %s was of the old build", got, n.name)
			}
		}
		n.end(syscall.SIGTERM)
		if code := n.cmd.ProcessState.ExitCode(); code != 0 {
			t.Errorf("%s ended with code %d", n.name, code)
		}
		n.program = next
		n.start()
		l.awaitUnsealed(n)
		w.progress("writes go on after the upgrade of " + n.name)
	}
	l.await("the new level's command", func() error {
		if records("level.test") == 0 {
			return errors.New("none is in the audit log")
		}
		return nil
	})
	if got := records("level.raise"); got != 1 {
		t.Errorf("the level rose %d times\n%s", got, levels())
	}
	for _, n := range l.nodes {
		if strings.Contains(n.log(), "written by another version") || !n.running() {
			t.Errorf("%s met what it does not know:\n%s", n.name, tail(n.log(), 12))
		}
	}
	w.stop()

	last := others[1]
	last.end(syscall.SIGTERM)
	last.program = ""
	last.failsToStart("the cluster is at feature level 2, and this hizod knows levels up to 1",
		"Install the version of hizod that the other nodes run")
	last.program = next
	last.start()
	l.awaitUnsealed(last)
	l.must("", "audit", "verify")
	t.Logf("%d writes while three nodes were upgraded", w.count.Load())
	l.signsWithNewAlgorithm(p384, nextClient)
	_ = os.Remove(next)
}

// signsWithNewAlgorithm makes a node join, receive the cluster's keys and sign a checkpoint that
// only the next release's client can verify.
func (l *testbed) signsWithNewAlgorithm(n *node, nextClient string) {
	l.t.Helper()
	n.start()
	l.await("the key of the new algorithm has joined", func() error {
		return within(l.must("", "cluster", "members"), n.name)
	})
	l.must("", "cluster", "approve", n.name)
	l.awaitUnsealed(n)
	next := func(args ...string) result {
		cmd := exec.Command(nextClient, args...)
		cmd.Env = append([]string{"HOME=" + l.dir}, l.env...)
		return l.run(cmd)
	}
	l.await("it has signed a checkpoint", func() error {
		return within(next("audit", "checkpoint").out, "— "+n.name+" ")
	})
	if r := l.hizo("", "audit", "verify"); r.code == 0 ||
		!strings.Contains(r.err, "this build does not know the algorithm") {
		l.t.Errorf("the old client ended with code %d:\n%s%s", r.code, r.out, r.err)
	}
	if r := next("audit", "verify"); r.code != 0 {
		l.t.Errorf("the next client ended with code %d:\n%s%s", r.code, r.out, r.err)
	}
}
