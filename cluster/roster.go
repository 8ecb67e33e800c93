package cluster

import (
	"sync"
	"sync/atomic"

	"github.com/hizo/hizo/fsm"
)

// MembershipManager keeps the members of the cluster, their addresses and their votes:
//
//	roster_records.go    records by which people approve, quarantine and demote members
//	roster_admit.go      the leader admits a new node; roster_join.go is that node, roster_token.go the join token
//	roster_directory.go  which keys transport lets in
//	roster_announce.go   members tell the leader their addresses and builds
//	roster_locate.go     members are searched for at other addresses than the state has
//	roster_duty.go       the leader has Raft's configuration follow the members, and renews their certificates
//	roster_voters.go     who should vote (a pure decision), and whether a vote may be taken away
//	roster_census.go     which members answer the leader, and how far each has come
type MembershipManager struct {
	*common
	leader   Leader // this node, where it leads
	handover *handover
	keys     *KeyManager
	census   *census
	gossip   *gossiper

	joining sync.Mutex // one Init or Join at a time
	seed    sealFile[seedFile]

	offers sync.Map                 // identity key to serving key, both PKIX: from members' answers to this leader, until certify takes them
	seeds  atomic.Pointer[seedFile] // what seed holds; nil: this node did not join, or has given it up

	refreshing sync.Mutex // one refreshDirectory at a time
}

// trusted says whether a member takes part. The others only follow the log.
func trusted(m fsm.Member) bool { return m.Approved && !m.Quarantined }
