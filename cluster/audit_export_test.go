package cluster

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// Prove and LatestCheckpoint may have to format a checkpoint that a non-member signed. Doing so
// must not scan the whole audit log. The test detects a scan by counting allocations, because
// reading a record allocates.
func TestNoteReadsOnlyRecordsOfMembers(t *testing.T) {
	store, err := fsm.Open(fsm.Options{Dir: "state", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	const records = 2000
	var b fsmtest.Builder
	store.Apply(b.Entry(b.Genesis()))
	for range records {
		store.Apply(b.Entry(b.Command("user/alice", "list", "ml", nil)))
	}
	c := fsm.Checkpoint{Origin: "hizo/x", Size: store.AuditSize(), Root: make([]byte, 32), Time: 1}
	digest := sha256.Sum256(c.NoteText())
	signature, err := ecdsa.SignASN1(rand.Reader, fsmtest.NodeKey("n1"), digest[:])
	if err != nil {
		t.Fatal(err)
	}
	c.Signatures = []fsm.Signature{{Node: "gone", Signature: signature}, {Node: "n1", Signature: signature}}
	var text string
	if n := testing.AllocsPerRun(3, func() { text, err = NoteOf(store, c) }); n > records || err != nil {
		t.Errorf("%.0f allocations with %d records: %v", n, records, err)
	}
	if note, err := audit.ParseNote(text); err != nil || len(note.Signatures) != 1 {
		t.Errorf("%q: %v", text, err)
	}
}
