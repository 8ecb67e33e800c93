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

// populateCluster adds backups and key schedules.
func populateCluster(t *testing.T, c *Cluster) {
	c.Hizo(t, "cluster", "schedule", "set", "root", "--every", "90d")
	c.Hizo(t, "cluster", "schedule", "set", "certificates", "--cron", "0 3 1 * *")
	for range 3 {
		c.Hizo(t, "backup", "create")
	}
}

// Each task starts on the start page. The steps depend on each other, and the last one seals the
// cluster.
func TestOperatorTasks(t *testing.T) {
	c := Start(t)
	p := c.As(t, "Operator")
	p.Allow("net::ERR_")
	task := func(screen string, do func()) {
		t.Helper()
		p.Go("/")
		p.Click(screen)
		do()
		p.AtMostClicks(5)
	}
	task("Backups", func() {
		p.Wait("No backups in the destination")
		p.Click("Back up now")
		p.Wait("Created and verified")
		p.Wait("1–1 of 1")
		p.WaitGone("None yet")
		if files, _ := filepath.Glob(c.Dir + "/backups/*"); len(files) != 1 {
			t.Errorf("backups: %q", files)
		}
		p.Axe()
	})
	populateCluster(t, c)
	task("Backups", func() { p.Screenshot("backups") })
	task("Cluster", func() {
		p.Wait("Can tolerate 1 node failure")
		p.Wait("Every 90 days")
		p.Until(`[...document.querySelectorAll("#nodes tbody tr")].every(row =>
			row.querySelector("time") && !row.querySelector(".cluster-version .muted"))`)
		p.Axe()
		p.Screenshot("cluster")
	})
	next := map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[c.Leader(t)]
	task("Cluster", func() {
		p.Click("Actions for " + next)
		p.Click("Make leader")
		p.Click("Make leader")
		p.Wait("Leadership was transferred")
		awaitMember(p, next, "Leader")
		if got := c.Leader(t); got != next {
			t.Errorf("%s leads", got)
		}
	})
	fingerprint, tokenFile := spareNode(t, c)
	task("Cluster", func() {
		p.Click("Add node")
		p.Type("Node name", "n4")
		p.Type("Key fingerprint", "abc")
		p.Type("Reason", "a spare")
		p.Click("Create join token")
		p.Until(`document.querySelector("[name=fingerprint]").ariaInvalid`)
		p.Axe()
		p.Screenshot("cluster-add")
		p.Type("Key fingerprint", fingerprint)
		p.Click("Create join token")
		token := p.read(`document.querySelector("dialog .value").innerText`)
		must(t, os.WriteFile(tokenFile+".new", []byte(token), 0o600))
		must(t, os.Rename(tokenFile+".new", tokenFile))
		p.Press("Escape")
		awaitMember(p, "n4", "Not approved")
		if strings.Contains(p.HTML(), fingerprint) {
			t.Error("the page shows the fingerprint that the approver must get from the node")
		}
	})
	if *full {
		changeMembers(t, c, p, fingerprint)
	}

	// The open page follows the failover, and shows the old leader as unreachable.
	p.Wait("Can tolerate 1 node failure")
	killed := c.KillLeader(t)
	p.Wait("The next node failure will lose quorum. Restore or replace " + killed)
	p.Wait("Node " + killed + ": unreachable")
	awaitMember(p, killed, `Follower\s+Unreachable`)
	awaitMember(p, c.Leader(t), "Leader")
	p.Axe()
	p.Screenshot("cluster-degraded")

	task("Cluster", func() {
		p.Click("Seal cluster")
		p.Type("Cluster name", "another")
		p.Type("Reason", "a drill")
		p.Click("Seal cluster")
		p.Wait("Type that name to seal it")
		p.Axe()
		p.Type("Cluster name", p.read(`document.querySelector("#seal-name").innerText`))
		p.Click("Seal cluster")
		p.Until(`location.pathname == "/login"`)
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
	p.Wait("Status unknown")
	p.WaitGone("node failure")
	p.await(func() error { // gossip takes some seconds to detect a dead node
		if page := p.read(`fetch("/cluster").then(r => r.text())`); strings.Count(page, " is missing") != 2 {
			return fmt.Errorf("the page does not name two nodes: %s", page)
		}
		return nil
	})
	p.Click("Reload")
	p.Wait("disaster-recovery.md")
}

// awaitMember waits until the row of a node matches a regular expression.
func awaitMember(p *Page, node, pattern string) {
	p.t.Helper()
	p.Until(fmt.Sprintf(`/%s/.test(document.querySelector("#nodes tr[data-key=%s]")?.innerText ?? "gone")`,
		pattern, node))
}

// changeMembers takes the node n4 through every membership change, ending with its removal.
func changeMembers(t *testing.T, c *Cluster, operator *Page, fingerprint string) {
	engineer := c.As(t, "SecurityEngineer")
	engineer.Allow("net::ERR_")
	engineer.Click("Cluster")
	engineer.Click("Approve") // under "Needs attention"
	engineer.Type("Key fingerprint", fingerprint)
	engineer.Type("Reason", "ours")
	engineer.Axe()
	engineer.Click("Approve")
	awaitMember(engineer, "n4", `Follower[^]*Holds a key share`)
	engineer.Wait("4 of 4 voters")
	engineer.AtMostClicks(3)
	change := func(p *Page, label, row string) {
		t.Helper()
		p.Go("/")
		p.Click("Cluster")
		p.Click("Actions for n4")
		if label == "Remove" {
			p.Screenshot("cluster-menu")
		}
		p.Click(label)
		p.Type("Reason", "a drill")
		p.Click(label)
		p.Until(`document.querySelector("#notice .good")`)
		p.AtMostClicks(4)
		awaitMember(p, "n4", row)
	}
	change(operator, "Demote", "Non-voter")
	change(operator, "Quarantine", "Quarantined")
	change(engineer, "Lift quarantine", "Healthy")
	change(operator, "Promote", "Follower")
	change(operator, "Remove", "gone")
}
