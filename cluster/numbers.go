package cluster

import (
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/meter"
)

// nodeMeter has the counters of a node that are not about proposing.
type nodeMeter struct {
	leaderChanges    meter.Counter // as seen by this node; losing the leader counts as a change
	snapshotFailures meter.Counter
	appends          *meter.Histogram // duration of an append to the log with its sync, in ns
}

func newNodeMeter() *nodeMeter { return &nodeMeter{appends: meter.NewDurations()} }

// Numbers are the metrics of a node. Counters begin at 0 when the process starts.
type Numbers struct {
	RaftState   string // leader, follower, candidate or shutdown
	CommitIndex uint64
	LastContact time.Time // with the leader; zero if there was none, or this node leads

	Committed, Refused, Overloaded, Unknown uint64 // records that this node proposed, by outcome

	QueueRecords, QueueBytes int // records that wait to be proposed
	Commit                   meter.Distribution
	EntryRecords, EntryBytes meter.Distribution
	Appends                  meter.Distribution
	LeaderChanges            uint64

	LogBytes         int64 // approximate size of the log
	LogBytesAfter    int64 // of the log after the newest snapshot
	CatchUpBytes     int64 // of the log that a member needs which is catching up
	CatchUpBound     int64 // Config.CatchUpBytes
	Snapshots        int
	SnapshotIndex    uint64
	SnapshotBytes    int64
	SnapshotFailures uint64

	CertificateEnds time.Time // end of this node's certificate for clients; zero if it has none
	CAEnds          time.Time
}

// Numbers returns the metrics. Call it every few seconds at most, because it takes locks and decodes two certificates.
func (n *Node) Numbers() Numbers {
	m := n.proposer.meter
	out := Numbers{
		RaftState: strings.ToLower(n.raft.State().String()), CommitIndex: n.raft.CommitIndex(),
		Committed: m.committed.Load(), Refused: m.refused.Load(), Overloaded: m.overloaded.Load(), Unknown: m.unknown.Load(),
		Commit: m.latency.Load(), EntryRecords: m.records.Load(), EntryBytes: m.bytes.Load(),
		Appends: n.meter.appends.Load(), LeaderChanges: n.meter.leaderChanges.Load(),
		CatchUpBytes: n.catchUp.bytes(), CatchUpBound: n.cfg.CatchUpBytes,
		LogBytes: n.logs.Bytes(), SnapshotFailures: n.meter.snapshotFailures.Load(),
	}
	if !n.IsLeader() {
		out.LastContact = n.raft.LastContact()
	}
	out.QueueRecords, out.QueueBytes = n.proposer.waiting()
	if list, err := n.snaps.List(); err == nil && len(list) > 0 {
		out.Snapshots, out.SnapshotIndex, out.SnapshotBytes = len(list), list[0].Index, list[0].Size
	}
	out.LogBytesAfter = n.logs.BytesAfter(out.SnapshotIndex)
	if cl, ok := n.store.Cluster(); ok {
		out.CAEnds = ends(cl.CA)
	}
	if m, ok := n.store.Member(n.cfg.ID); ok {
		out.CertificateEnds = ends(m.ClientCert)
	}
	return out
}

// ends returns when the first certificate of a chain ends; zero if there is none.
func ends(chain []byte) time.Time {
	cert, err := parseCertificate(chain)
	if err != nil {
		return time.Time{}
	}
	return cert.NotAfter
}

// waiting returns the number of records that wait to be proposed, and their size.
func (p *proposer) waiting() (records, bytes int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.queue), p.bytes
}
