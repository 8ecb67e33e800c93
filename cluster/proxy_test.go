package cluster_test

import (
	"testing"

	"github.com/hizo/hizo/cluster/clustertest"
)

// A follower proxies client connections to the leader's peer port. Over that port, the leader also
// learns each client's address. An unapproved node proxies the connections to the leader's client
// port instead.
func TestProxyTarget(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	port := func(id string) string { return id + ".test.invalid:8443" }
	is := func(n *clustertest.Node, id, port string) {
		t.Helper()
		c.Await(n.ID+" to pass clients on to "+id+port, func() bool {
			gotID, gotPort := n.ProxyTarget()
			return gotID == id && gotPort == port
		})
	}
	first, second, other := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	c.Transfer(c.Leader(), first)
	is(first, "", "")
	is(second, "n1", "")
	c.Transfer(first, second)
	is(second, "", "")
	is(first, "n2", "")
	is(other, "n2", "")
	fourth := c.Add()
	c.Join(fourth)
	is(fourth, "n2", port("n2"))
	c.Approve(fourth.ID)
	is(fourth, "n2", "")
}
