package audit

import (
	"crypto/sha256"
	"io"
	"maps"
	"math/bits"
	"slices"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/cluster/backup"
)

// Start summarizes the audit records that precede an export. With it, the export can be verified
// from a trust file alone, without those records.
type Start struct {
	// Edge holds the root hashes of the complete Merkle subtrees over the preceding records,
	// largest first.
	Edge []tlog.Hash `json:"edge,omitempty"`
	// Chain is a list of signed checkpoints. It starts at a record whose hash is in the trust file.
	// It ends with the first checkpoint that covers all records preceding the export.
	Chain []backup.Link `json:"chain"`
}

// NewWriterWithStart begins an export at the given sequence number. The export can be verified
// without the earlier records.
func NewWriterWithStart(w io.Writer, trust Trust, from uint64, start Start) (*Writer, error) {
	h := headerOf(trust.Cluster, trust.Genesis, from)
	h.Format, h.Start = FormatWithStart, &start
	e := &Writer{w: w, sum: sha256.New()}
	return e, e.line(h)
}

// applyStart advances the verifier to `from`, the sequence number at which the export begins. The
// hashes in s.Edge stay untrusted until the Merkle tree built on them matches a signed root hash.
// If verification resumes from a saved state, it keeps that state's member list, because s.Chain
// could omit a membership change.
func (v *verifier) applyStart(from uint64, s *Start) error {
	state, root, err := followChain(s.Chain, v.state.trust())
	if err != nil {
		return v.errorf("%v", err)
	}
	if len(s.Edge) != bits.OnesCount64(from) || state.Size < from {
		return v.errorf("the proof in the header is not about record %d", from)
	}
	if v.state.Size == 0 && from > 0 {
		note, err := NoteOfLink(state.Origin(), s.Chain[len(s.Chain)-1])
		if err != nil {
			return v.errorf("%v", err)
		}
		v.state, v.live, v.root, v.note = state, maps.Clone(state.Signers), root, note.Format()
	} else {
		v.root = v.tree.root()
	}
	v.known, v.tree = v.state.Size, tree{size: from, edge: s.Edge}
	return v.checkKnownRoot()
}

// checkKnownRoot compares the tree's root hash with the signed root hash v.root. It compares them
// only when the tree's size equals v.known, the size that was signed.
func (v *verifier) checkKnownRoot() error {
	if v.tree.size != v.known {
		return nil
	}
	if v.tree.root() != v.root {
		return &VerifyError{
			Line: v.line, From: v.first, Seq: max(v.first+1, v.known) - 1,
			Reason: "these records do not belong to the log that the members signed",
		}
	}
	v.state.Edge = slices.Clone(v.tree.edge)
	return nil
}

func (s State) trust() Trust {
	return Trust{Cluster: s.Cluster, Genesis: s.Genesis, Restores: s.Restores}
}

// Root returns the root hash of the verified records.
func (s State) Root() tlog.Hash { return (&tree{size: s.Size, edge: s.Edge}).root() }
