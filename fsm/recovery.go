package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// When quorum is lost permanently, an operator runs "hizod recover" to make one surviving node the
// only voter. Once that node is the leader, it records the recovery and the abandoned nodes in the
// Raft log. Entries that exist only on the abandoned nodes' disks are no longer part of the
// cluster's history.

// ActionRecover is the action in the audit record of a recovery from quorum loss. The record names
// the nodes that sign later checkpoints. An offline verifier accepts the record only if a user
// explicitly marks it as trusted. To prevent forgery, Apply generates the record itself, and
// commands cannot supply it.
const ActionRecover = "recover"

// Recovered is the command that records a recovery from quorum loss. A second command with the same
// ID is rejected.
type Recovered struct {
	ID        [16]byte
	Node      string // the surviving node, whose log the cluster continues from
	By        string // the operator's name, as entered on that node; not authenticated
	Reason    string
	At        int64  // time of the recovery by the surviving node's clock, in ms
	LastIndex uint64 // index of the surviving node's last log entry
	LastTerm  uint64
	// Survivors lists the surviving nodes other than the one in the `Node` field. The recovery has
	// verified that none of them has log entries that `Node` lacks.
	Survivors []string
	Abandoned []string // lost nodes, which the leader then removes from the cluster
}

// ObjRecovered is the database key of the Recovery object.
const ObjRecovered = "recovered"

// objAbandoned returns the database key of the Abandoned object for the node with the given public
// key. The cluster uses that object to reject the node if the node returns with its old disk.
func objAbandoned(key []byte) string {
	sum := sha256.Sum256(key)
	return "givenup/" + hex.EncodeToString(sum[:])
}

// Recovery describes the most recent recovery from quorum loss.
type Recovery struct {
	Recovered Recovered
	Records   []uint64 // sequence numbers of the audit records of all recoveries; see ActionRecover
	Changed   uint64
}

// Abandoned records that a node was excluded from the cluster during a recovery from quorum loss.
type Abandoned struct {
	Node    string
	By      string // ID of the node that survived the recovery
	At      int64
	Changed uint64
}

func (o *Recovery) changed() uint64  { return o.Changed }
func (o *Abandoned) changed() uint64 { return o.Changed }

// Recovery returns the most recent recovery from quorum loss, and whether there was one.
func (s *Store) Recovery() (Recovery, bool) { return read[Recovery](s, ObjRecovered) }

// Abandoned returns the record for the node with this PKIX key, if it was abandoned in a recovery
// and has not rejoined.
func (s *Store) Abandoned(key []byte) (Abandoned, bool) { return read[Abandoned](s, objAbandoned(key)) }

const maxReason = 200

func (b *Recovered) apply(t *tx) outcome {
	before := find[Recovery](t, ObjRecovered)
	if before != nil && before.Recovered.ID == b.ID {
		return reject(CodeExists)
	}
	self := find[Member](t, ObjMember(b.Node))
	if self == nil || b.ID == [16]byte{} || len(b.Abandoned) == 0 ||
		len(b.By) > maxReason || len(b.Reason) > maxReason {
		return reject(CodeInvalid)
	}
	for _, id := range b.Abandoned {
		// The node IDs are listed in the Detail text of the audit record, so they must not contain
		// separator characters.
		if id == b.Node || !isSegment(id) || strings.ContainsAny(id, " \n\t,=") {
			return reject(CodeInvalid)
		}
		m := find[Member](t, ObjMember(id))
		if m == nil { // an earlier Raft entry has already removed the member
			continue
		}
		t.put(objAbandoned(m.Key), &Abandoned{Node: id, By: b.Node, At: b.At, Changed: t.index})
	}
	o := &Recovery{Recovered: *b, Changed: t.index}
	if before != nil {
		o.Records = slices.Clone(before.Records)
	}
	o.Records = append(o.Records, t.audit.Size()) // sequence number that this command's audit record will get
	t.put(ObjRecovered, o)
	t.putVoters(b.Node)
	out := done()
	out.detail = fmt.Sprintf("abandoned=%s survivors=%s last_index=%d last_term=%d at=%d by=%q reason=%q",
		strings.Join(b.Abandoned, ","), strings.Join(b.Survivors, ","), b.LastIndex, b.LastTerm, b.At, b.By, b.Reason)
	return out
}
