package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// When quorum is lost permanently, an operator makes one surviving node the only voter (hizod
// recover). Once that node is the leader, it logs the recovery and the nodes that were abandoned.
// Entries that exist only on their disks are no longer part of the cluster's history.

// ActionRecover is the action of the audit record. Apply writes that record, because an offline
// verifier that is told to trust the record learns the signers from it.
const ActionRecover = "recover"

// Recovered records a recovery. A second command with the same ID is rejected.
type Recovered struct {
	ID        [16]byte
	Node      string // the surviving node, whose log goes on
	By        string // the operator's name, as entered on that node; not authenticated
	Reason    string
	At        int64  // by that node's clock, in ms
	LastIndex uint64 // of the last entry of its log
	LastTerm  uint64
	Survivors []string // nodes whose logs were compared, and had no entry that this log lacks
	GivenUp   []string // nodes that the leader removes next
}

// ObjRecovered is the key of the last Recovery.
const ObjRecovered = "recovered"

// objGivenUp returns the key of the GivenUp for a node's public key. It is used to reject the node
// if it returns with its old disk.
func objGivenUp(key []byte) string {
	sum := sha256.Sum256(key)
	return "givenup/" + hex.EncodeToString(sum[:])
}

// Recovery describes the last recovery.
type Recovery struct {
	Recovered Recovered
	Records   []uint64 // numbers of the audit records of all recoveries; an offline verifier must be told to trust them
	Changed   uint64
}

// GivenUp records that a node was abandoned in a recovery.
type GivenUp struct {
	Node    string
	By      string // the surviving node of that recovery
	At      int64
	Changed uint64
}

func (o *Recovery) changed() uint64 { return o.Changed }
func (o *GivenUp) changed() uint64  { return o.Changed }

// Recovery returns the last recovery.
func (s *Store) Recovery() (Recovery, bool) { return read[Recovery](s, ObjRecovered) }

// GivenUp returns the record for the node with this PKIX key, if it was abandoned in a recovery and
// has not rejoined.
func (s *Store) GivenUp(key []byte) (GivenUp, bool) { return read[GivenUp](s, objGivenUp(key)) }

const maxReason = 200

func (b *Recovered) apply(t *tx) outcome {
	before := find[Recovery](t, ObjRecovered)
	if before != nil && before.Recovered.ID == b.ID {
		return reject(CodeExists)
	}
	self := find[Member](t, ObjMember(b.Node))
	if self == nil || b.ID == [16]byte{} || len(b.GivenUp) == 0 || len(b.By) > maxReason || len(b.Reason) > maxReason {
		return reject(CodeInvalid)
	}
	for _, id := range b.GivenUp {
		// the detail of the audit record lists them
		if id == b.Node || !isSegment(id) || strings.ContainsAny(id, " \n\t,=") {
			return reject(CodeInvalid)
		}
		m := find[Member](t, ObjMember(id))
		if m == nil { // an entry at the end of the log has removed it already
			continue
		}
		t.put(objGivenUp(m.Key), &GivenUp{Node: id, By: b.Node, At: b.At, Changed: t.index})
	}
	o := &Recovery{Recovered: *b, Changed: t.index}
	if before != nil {
		o.Records = slices.Clone(before.Records)
	}
	o.Records = append(o.Records, t.audit.Size()) // the audit record of this command is the next one
	t.put(ObjRecovered, o)
	t.putVoters(b.Node)
	out := done()
	out.detail = fmt.Sprintf("gave_up=%s survivors=%s last_index=%d last_term=%d at=%d by=%q reason=%q",
		strings.Join(b.GivenUp, ","), strings.Join(b.Survivors, ","), b.LastIndex, b.LastTerm, b.At, b.By, b.Reason)
	return out
}
