// Package testbed runs a cluster of `hizod server` processes for chaos runs and benchmarks. Unless
// Config.Loopback is set, each process has its own network namespace. The testbed can cut
// connections with nftables, and kill, pause and restart processes. It changes nothing outside of
// its own user, network and mount namespaces.
//
//	this process          network namespace with the bridge br0, 10.77.0.254; clients and checkers run here
//	  n1 … nN             a network namespace for each node: eth0 10.77.0.1 … N, connected to the bridge by a veth pair
//
// All packets between nodes cross the bridge, where Capture records them.
package testbed

// Ports of every node. Each node has its own network namespace, so all use the same ones.
const (
	ClientPort = 8410
	PeerPort   = 8411
	GossipPort = 8412
)
