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

// leaderFirst rotates pids so that the leader's process ID comes first.
func leaderFirst(pids []int, leader int) []int {
	return slices.Concat(pids[leader:], pids[:leader])
}
