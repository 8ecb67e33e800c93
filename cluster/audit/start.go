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

// Start stands for the records before an export, so that a trust file is enough to verify the export.
type Start struct {
	// Edge has the roots of the complete subtrees of those records, largest first.
	Edge []tlog.Hash `json:"edge,omitempty"`
	// Chain leads from a trusted record to the first checkpoint that covers all of them, as in the proof of a backup.
	Chain []backup.Link `json:"chain"`
}

// NewWriterWithStart begins an export that can be verified without the records below from.
func NewWriterWithStart(w io.Writer, trust Trust, from uint64, start Start) (*Writer, error) {
	h := headerOf(trust.Cluster, trust.Genesis, from)
	h.Format, h.Start = FormatWithStart, &start
	e := &Writer{w: w, sum: sha256.New()}
	return e, e.line(h)
}

// start begins at record from. Only a verifier that knows nothing yet learns the members from the chain: a state is better, because no
// record of membership can be missing from it (see followChain). The edge is unproven until the records have arrived at a signed root.
func (v *verifier) start(from uint64, s *Start) error {
	state, root, err := followChain(s.Chain, v.state.trust())
	if err != nil {
		return v.fault("%v", err)
	}
	if len(s.Edge) != bits.OnesCount64(from) || state.Size < from {
		return v.fault("the proof in the header is not about record %d", from)
	}
	if v.state.Size == 0 && from > 0 {
		note, err := NoteOfLink(state.Origin(), s.Chain[len(s.Chain)-1])
		if err != nil {
			return v.fault("%v", err)
		}
		v.state, v.live, v.root, v.note = state, maps.Clone(state.Signers), root, note.Format()
	} else {
		v.root = v.tree.root()
	}
	v.known, v.tree = v.state.Size, tree{size: from, edge: s.Edge}
	return v.arrived()
}

// arrived compares the tree with the known root, if it has that size now.
func (v *verifier) arrived() error {
	if v.tree.size != v.known {
		return nil
	}
	if v.tree.root() != v.root {
		return &Fault{Line: v.line, From: v.first, Seq: max(v.first+1, v.known) - 1, Why: "these records do not belong to the log that the members signed"}
	}
	v.state.Edge = slices.Clone(v.tree.edge)
	return nil
}

func (s State) trust() Trust {
	return Trust{Cluster: s.Cluster, Genesis: s.Genesis, Restores: s.Restores}
}

// Root returns the root hash of the verified records.
func (s State) Root() tlog.Hash { return (&tree{size: s.Size, edge: s.Edge}).root() }
