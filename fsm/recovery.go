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

// ActionRecover is the action of a recovery's audit record. Apply writes that record itself,
// because an offline verifier that is told to trust it learns the checkpoint signers from it.
const ActionRecover = "recover"

// Recovered records a recovery. A second command with the same ID is rejected.
type Recovered struct {
	ID        [16]byte
	Node      string // the surviving node, whose log the cluster continues from
	By        string // the operator's name, as entered on that node; not authenticated
	Reason    string
	At        int64  // time of the recovery by the surviving node's clock, in ms
	LastIndex uint64 // index of the surviving node's last log entry
	LastTerm  uint64
	Survivors []string // nodes whose logs were checked and had no entry that Node's log lacks
	GivenUp   []string // abandoned nodes, which the leader removes next
}

// ObjRecovered is the key of the last Recovery.
const ObjRecovered = "recovered"

// objGivenUp returns the database key of the GivenUp record for a node's public key. That record is
// used to reject the node if it returns with its old disk.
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
	By      string // ID of the node that survived the recovery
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
		// The audit record's detail lists the IDs, so they must not contain separators.
		if id == b.Node || !isSegment(id) || strings.ContainsAny(id, " \n\t,=") {
			return reject(CodeInvalid)
		}
		m := find[Member](t, ObjMember(id))
		if m == nil { // a late entry in the log has already removed the member
			continue
		}
		t.put(objGivenUp(m.Key), &GivenUp{Node: id, By: b.Node, At: b.At, Changed: t.index})
	}
	o := &Recovery{Recovered: *b, Changed: t.index}
	if before != nil {
		o.Records = slices.Clone(before.Records)
	}
	o.Records = append(o.Records, t.audit.Size()) // number that this command's audit record will get
	t.put(ObjRecovered, o)
	t.putVoters(b.Node)
	out := done()
	out.detail = fmt.Sprintf("gave_up=%s survivors=%s last_index=%d last_term=%d at=%d by=%q reason=%q",
		strings.Join(b.GivenUp, ","), strings.Join(b.Survivors, ","), b.LastIndex, b.LastTerm, b.At, b.By, b.Reason)
	return out
}
