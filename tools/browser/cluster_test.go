package browser

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// spareNode starts the node n4, which waits for a join token in a file.
func spareNode(t *testing.T, c *Cluster) (fingerprint, tokenFile string) {
	t.Helper()
	address := func() net.Addr {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		defer l.Close()
		return l.Addr()
	}
	home := c.Dir + "/n4"
	must(t, os.WriteFile(home+".yaml", fmt.Appendf(nil,
		"node: n4\ndata_dir: %s\nseal: {type: software}\npeers: {listen: '%s'}\nclients: {listen: '%s'}\njoin: {token_file: %[1]s.token}\n",
		home, address(), address()), 0o600))
	out, err := exec.Command(c.bin+"/hizod", "identity", "--config", home+".yaml").Output()
	must(t, err)
	_, err = c.hizod(home+".log", "server", "--config", home+".yaml")
	must(t, err)
	return strings.TrimSpace(string(out)), home + ".token"
}

// Each task starts on the home page. The steps depend on each other, and the last one seals the
// cluster.
func TestOperatorTasks(t *testing.T) {
	c := Start(t)
	p := c.As(t, "Operator")
	p.Allow("net::ERR_")
	task := func(do func()) {
		t.Helper()
		p.Go("/")
		p.Click("Cluster")
		do()
		p.AtMostClicks(4)
	}
	others := map[string][]string{"n1": {"n2", "n3"}, "n2": {"n3", "n1"}, "n3": {"n1", "n2"}}[c.Leader(t)]

	task(func() { p.Wait("Can tolerate 1 node failure") })
	task(func() {
		p.Wait("No backup was verified yet")
		p.Click("Back up now")
		p.Wait("is written and verified")
		p.Wait("Newest verified backup")
		if files, _ := filepath.Glob(c.Dir + "/backups/*"); len(files) != 1 {
			t.Errorf("backups: %q", files)
		}
	})
	task(func() {
		p.Click("Transfer leadership to " + others[0])
		p.Wait("Leadership was transferred")
		awaitMember(p, others[0], "leader")
		if got := c.Leader(t); got != others[0] {
			t.Errorf("%s leads", got)
		}
	})
	fingerprint, tokenFile := spareNode(t, c)
	task(func() {
		p.Click("Add a node")
		p.Type("Name of the node", "n4")
		p.Type("Fingerprint", fingerprint)
		p.Type("Reason", "a spare")
		p.Click("Make a join token")
		must(t, os.WriteFile(tokenFile+".new", []byte(p.read(`document.querySelector("#join .value").innerText`)),
			0o600))
		must(t, os.Rename(tokenFile+".new", tokenFile))
		p.Click("Hide")
		awaitMember(p, "n4", "not approved")
		p.Axe()
	})
	if *full {
		changeMembers(t, c, p, fingerprint)
	}
	p.Wait("Can tolerate 1 node failure")
	c.Kill(t, others[1])
	p.Wait("The next node failure will lose quorum")
	p.Wait("Bring back or replace: " + others[1])
	task(func() {
		p.Click("Seal the cluster")
		p.Type("cluster", "another")
		p.Type("Reason", "a drill")
		p.Click("Seal now")
		p.Wait("Type that name to seal it")
		p.Type("cluster", p.read(`document.querySelector("#seal label code").innerText`))
		p.Click("Seal now")
		p.Wait("Sealed")
		if _, err := c.Try("", "vault", "list"); err == nil || !strings.Contains(err.Error(), "sealed") {
			t.Errorf("after the seal: %v", err)
		}
	})
}

func TestClusterWithoutMajority(t *testing.T) {
	Full(t)
	c := Start(t)
	p := c.As(t, "Operator")
	p.Allow("net::ERR_", "status of 503")
	p.Click("Cluster")
	p.Wait("Can tolerate 1 node failure")
	c.Kill(t, "n2")
	c.Kill(t, "n3")
	p.Wait("Not known now")
	p.WaitGone("node failure")
	p.await(func() error { // gossip takes some seconds to detect a dead node
		if page := p.read(`fetch("/cluster").then(r => r.text())`); strings.Count(page, " is missing") != 2 {
			return fmt.Errorf("the page does not name two nodes: %s", page)
		}
		return nil
	})
	p.Click("Look again")
	p.Wait("disaster-recovery.md")
}

// awaitMember waits until the row of a node matches a regular expression.
func awaitMember(p *Page, node, pattern string) {
	p.t.Helper()
	p.Until(fmt.Sprintf(`/%s/.test(document.querySelector("#members tr[data-key=%s]")?.innerText ?? "gone")`,
		pattern, node))
}

// changeMembers takes the node n4 through every membership change, ending with its removal.
func changeMembers(t *testing.T, c *Cluster, operator *Page, fingerprint string) {
	engineer := c.As(t, "SecurityEngineer")
	engineer.Allow("net::ERR_")
	engineer.Click("Cluster")
	engineer.Type("Fingerprint of n4", fingerprint)
	engineer.Type("Reason", "ours")
	engineer.Click("Approve n4")
	awaitMember(engineer, "n4", `follower\s+yes\s+yes`)
	engineer.Wait("needs 3 of its 4 voters")
	change := func(p *Page, what, row string) {
		t.Helper()
		p.Go("/cluster")
		p.Click("css=details:has(#member) > summary")
		p.Type("Node", "n4")
		p.Type("change", what)
		p.Type("Reason", "a drill")
		p.Click("Change the node")
		p.Until(`document.querySelector("#member .result .good")`)
		p.AtMostClicks(4)
		awaitMember(p, "n4", row)
	}
	change(operator, "demote", `follower\s+no`)
	change(operator, "quarantine", "quarantined")
	change(engineer, "lift", "follower")
	change(operator, "promote", `follower\s+yes`)
	change(operator, "remove", "gone")
}
