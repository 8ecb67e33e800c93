package chaos

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// TestRecover_Slow follows docs/operate/disaster-recovery.md: two of three nodes are lost
// permanently, and the third continues alone. Recovery must fail if it would drop a reachable node,
// and a dry run must change nothing. A dropped node that comes back with its old disk must receive
// nothing from the cluster.
func TestRecover_Slow(t *testing.T) {
	t.Parallel()
	l := newTestbed(t, 3)
	l.putKept()
	left, lost := l.leader()
	give := []string{"--by", "alice", "--reason", "fire in hall 2"}
	for _, n := range lost {
		give = append(give, "--abandon", n.name)
	}
	l.rejected(left.hizod("recover"), 1, "is hizod still running here?")
	left.end(syscall.SIGKILL)
	l.rejected(left.hizod(append([]string{"recover"}, give...)...), 1, "these nodes are still reachable",
		"Nothing was changed")
	for _, n := range lost {
		n.end(syscall.SIGKILL)
	}
	look := left.hizod("recover")
	for _, part := range []string{
		"node      " + left.name, "quorum needs 2 of them", "report    hizorecover1_", "Nothing was changed",
	} {
		if err := within(look.out, part); err != nil || look.code != 0 {
			t.Errorf("exit code %d %s: %v", look.code, look.err, err)
		}
	}
	l.rejected(left.hizod("recover", "--abandon", lost[0].name, "--by", "alice", "--reason", "fire"), 1,
		"the request does not name "+lost[1].name)
	if r := lost[0].hizod("recover", "--report", look.out, "--abandon", lost[1].name); r.code != 1 ||
		!strings.Contains(r.err, "--report") {
		t.Errorf("a report that is no file: exit code %d %s", r.code, r.err)
	}
	report := l.path("report")
	write(t, report, look.out, 0o600)
	l.rejected(lost[0].hizod("recover", "--report", report, "--abandon", lost[1].name, "--by", "alice",
		"--reason", "fire"), 1)
	plan := left.hizod(append([]string{"recover"}, give...)...)
	code := regexp.MustCompile(`--confirm ([0-9a-f]{8})\n`).FindStringSubmatch(plan.out)
	if plan.code != 0 || code == nil {
		t.Fatalf("the plan, exit code %d: %s%s", plan.code, plan.out, plan.err)
	}
	l.rejected(left.hizod(append([]string{"recover", "--confirm", "00000000"}, give...)...),
		1, "belongs to another plan: nothing was changed")
	done := left.hizod(append([]string{"recover", "--confirm", code[1]}, give...)...)
	if done.code != 0 {
		t.Fatalf("exit code %d: %s", done.code, done.err)
	}
	t.Logf("%s\n%s\n%s", look.out, plan.out, done.out)

	before := len(left.log())
	left.start()
	l.await(left.name+" has replayed its log", func() error { return within(left.log()[before:], "msg=leads ") })
	l.await(left.name+" leads, sealed", func() error { return left.isSealed() })
	for i := range 2 {
		if r := l.enter(left, l.share(i+1)); r.code != 0 {
			t.Fatalf("share %d: %s", i+1, r.err)
		}
	}
	l.awaitUnsealed(left)
	l.awaitStatus("cluster.no-fault-tolerance")
	l.checkKept()
	l.must("another", "secret", "put", "ml/kept", "f=-")
	record := l.must("", "audit", "search", "--action", "recover")
	for _, part := range []string{
		"abandoned=", lost[0].name, lost[1].name, `by="alice"`, `reason="fire in hall 2"`, "last_index=",
	} {
		if err := within(record, part); err != nil {
			t.Error(err)
		}
	}
	t.Logf("%s%s", record, l.must("", "cluster", "members"))

	// The remaining node cannot prove that a majority was lost, so the verifier has to acknowledge
	// the recovery explicitly.
	var trusted string
	l.await("a verification meets the recovery", func() error {
		r := l.hizo("", "audit", "verify")
		if hash := regexp.MustCompile(
			`append ([0-9a-f ]{64,}) to the line of the trust file`).FindStringSubmatch(r.err); hash != nil {
			trusted = hash[1]
			t.Log(r.err)
			return nil
		}
		return fmt.Errorf("exit code %d: %s%s", r.code, r.out, r.err)
	})
	trust, err := os.ReadFile(l.path("trust"))
	if err == nil {
		err = os.WriteFile(l.path("trust"), []byte(strings.TrimSpace(string(trust))+" "+trusted+"\n"), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Log(l.must("", "audit", "verify"))

	stale := lost[0]
	since := len(stale.log())
	stale.start()
	l.await(left.name+" rejects the node that was abandoned", func() error {
		return within(left.log(), "not a member of this cluster")
	})
	if st, err := stale.status(); err == nil && !st.GetSealed() {
		t.Errorf("%s came back from the dead and is unsealed", stale.name)
	}
	t.Logf("%s", tail(stale.log()[since:], 6))
	if r := l.hizo("", "--addrs", stale.addr, "secret", "get", "ml/kept", "--field", "f"); r.code == 0 || r.out != "" {
		t.Errorf("%s responds: %q", stale.name, fmt.Sprint(r.out, r.err))
	}
}
