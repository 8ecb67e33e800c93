package testbed

import (
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
)

// Network connects the nodes' network namespaces through a bridge, and drops the packets that match
// the active rules. Each change rewrites the whole nftables rule set, so no stale rules remain.
type Network struct {
	nodes int

	mu      sync.Mutex
	rules   map[string][]Rule // active rules, by fault name
	dropped map[string]int    // number of dropped packets, by fault
}

// Rule drops packets from node From to node To. If From is 0, the rule matches packets from every
// node, but not from clients.
type Rule struct {
	From, To int
	Port     int // destination or source port; 0 matches all ports
	UDP      bool
	Percent  int // percentage of packets to drop; 0 means all
}

// Addr returns the address of node i. The first node is 1.
func Addr(i int) string { return fmt.Sprintf("10.77.0.%d", i) }

func namespace(i int) string { return fmt.Sprintf("n%d", i) }

// NewNetwork creates the bridge and the network namespaces.
func NewNetwork(nodes int) (*Network, error) {
	steps := [][]string{
		// Give the bridge a fixed MAC address. By default, a bridge borrows the address of one of
		// its ports, and that address changes when the port is detached.
		{"link", "add", "br0", "address", "02:00:00:00:00:fe", "type", "bridge"},
		{"addr", "add", "10.77.0.254/24", "dev", "br0"},
		{"addr", "add", Addr6(254) + "/64", "dev", "br0", "nodad"},
		{"link", "set", "br0", "up"},
		{"route", "replace", "local", externalNet, "dev", "lo"},
		{"route", "replace", "local", externalNet6, "dev", "lo"},
	}
	for i := 1; i <= nodes; i++ {
		ns, veth := namespace(i), fmt.Sprintf("veth%d", i)
		steps = append(steps,
			[]string{"netns", "add", ns},
			[]string{"link", "add", veth, "type", "veth", "peer", "name", "eth0", "netns", ns},
			[]string{"link", "set", veth, "master", "br0", "up"},
			[]string{"-n", ns, "addr", "add", Addr(i) + "/24", "dev", "eth0"},
			[]string{"-n", ns, "addr", "add", Addr6(i) + "/64", "dev", "eth0", "nodad"},
			[]string{"-n", ns, "link", "set", "eth0", "up"},
			[]string{"-n", ns, "route", "add", externalNet, "via", Addr(254)},
			[]string{"-n", ns, "route", "add", externalNet6, "via", Addr6(254)},
			[]string{"-n", ns, "link", "set", "lo", "up"},
		)
	}
	for _, args := range steps {
		if err := run("ip", args...); err != nil {
			return nil, err
		}
	}
	return &Network{nodes: nodes, rules: make(map[string][]Rule), dropped: make(map[string]int)}, nil
}

// Set replaces the rules of the named fault. Passing no rules ends the fault.
func (n *Network) Set(fault string, rules ...Rule) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(rules) == 0 {
		delete(n.rules, fault)
	} else {
		n.rules[fault] = rules
	}
	for i := 1; i <= n.nodes; i++ {
		if err := n.applyRules(i); err != nil {
			return err
		}
	}
	return nil
}

// Heal removes all rules.
func (n *Network) Heal() error {
	n.mu.Lock()
	clear(n.rules)
	n.mu.Unlock()
	return n.Set("")
}

// Dropped returns the number of packets that a fault's rules have dropped. Call it only after the
// fault has ended.
func (n *Network) Dropped(fault string) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.dropped[fault]
}

// counterName returns the name of a fault's counter in nftables.
func counterName(fault string) string { return "of_" + strings.ReplaceAll(fault, "-", "_") }

var counterPattern = regexp.MustCompile(`counter (of_\w+) \{\s*packets (\d+) `)

// collectCounters adds a node's nftables packet counters to n.dropped. Call it before replacing the
// node's rules, which resets the counters.
func (n *Network) collectCounters(node int) {
	out, err := exec.Command("ip", "netns", "exec", namespace(node), "nft", "list", "counters", "table", "inet",
		"chaos").Output()
	if err != nil {
		return // the nftables table does not exist yet
	}
	for _, m := range counterPattern.FindAllStringSubmatch(string(out), -1) {
		packets, _ := strconv.Atoi(m[2])
		n.dropped[strings.ReplaceAll(strings.TrimPrefix(m[1], "of_"), "_", "-")] += packets
	}
}

// applyRules replaces the rules in one node's namespace in one transaction.
func (n *Network) applyRules(node int) error {
	n.collectCounters(node)
	var b strings.Builder
	b.WriteString("table inet chaos {}\ndelete table inet chaos\ntable inet chaos {\n")
	for fault := range n.rules {
		b.WriteString(" counter " + counterName(fault) + " {}\n")
	}
	b.WriteString(" chain in {\n  type filter hook input priority 0; policy accept;\n")
	for fault, rules := range n.rules {
		for _, r := range rules {
			if r.To == node {
				b.WriteString("  " + r.text(counterName(fault)) + "\n")
			}
		}
	}
	b.WriteString(" }\n}\n")
	cmd := exec.Command("ip", "netns", "exec", namespace(node), "nft", "-f", "-")
	cmd.Stdin = strings.NewReader(b.String())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("nft at node %d: %w: %s", node, err, strings.TrimSpace(string(out)))
	}
	return nil
}

func (r Rule) text(counter string) string {
	var parts []string
	if r.From == 0 {
		parts = append(parts, "ip saddr 10.77.0.0/24 ip saddr != 10.77.0.254")
	} else {
		parts = append(parts, "ip saddr "+Addr(r.From))
	}
	if r.Port != 0 {
		proto := "meta l4proto tcp"
		if r.UDP {
			proto = "meta l4proto { tcp, udp }"
		}
		// Match both directions: requests go to the port, and responses come from it.
		parts = append(parts, proto, fmt.Sprintf("th dport %d", r.Port))
		back := append(append([]string(nil), parts[:len(parts)-1]...), fmt.Sprintf("th sport %d", r.Port))
		return r.drop(parts, counter) + "\n  " + r.drop(back, counter)
	}
	return r.drop(parts, counter)
}

func (r Rule) drop(parts []string, counter string) string {
	text := strings.Join(parts, " ")
	if r.Percent > 0 && r.Percent < 100 {
		text += " numgen random mod 100 < " + strconv.Itoa(r.Percent)
	}
	return text + " counter name " + counter + " drop"
}

// Between returns the rules that drop all packets between two groups of nodes, in both directions.
func Between(a, b []int) []Rule {
	var rules []Rule
	for _, x := range a {
		for _, y := range b {
			rules = append(rules, Rule{From: x, To: y}, Rule{From: y, To: x})
		}
	}
	return rules
}

// RemoveNetwork removes everything that NewNetwork created.
func RemoveNetwork(nodes int) {
	for i := 1; i <= nodes; i++ {
		_ = run("ip", "netns", "del", namespace(i))
		// Delete the veth device explicitly. The kernel would delete it along with the namespace,
		// but only after a delay.
		_ = run("ip", "link", "del", fmt.Sprintf("veth%d", i))
	}
	_ = run("ip", "link", "del", "br0")
}
