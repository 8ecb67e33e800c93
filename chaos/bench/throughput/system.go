package throughput

import (
	"slices"
)

// Names of the systems in the report.
const (
	hizoNow    = "Hizo"
	hizoBefore = "Hizo before"
	etcdName   = "etcd"
	baoName    = "Bao or Vault"
)

// system is a running cluster of three nodes.
type system struct {
	name, version string
	put, read     operation
	http          map[string]operation // operations named in httpReads; set only for the current Hizo build
	pids          []int                // process IDs of the nodes, starting with the leader
}

// leaderFirst moves the process of the leader to the front.
func leaderFirst(pids []int, leader int) []int {
	return slices.Concat(pids[leader:], pids[:leader])
}
