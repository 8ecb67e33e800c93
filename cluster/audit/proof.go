package audit

import (
	"errors"
	"fmt"

	"golang.org/x/mod/sumdb/tlog"
)

// CheckProof checks that a record is included in the tree of a checkpoint (RFC 6962, section
// 2.1.1). The path argument is the inclusion proof. CheckProof does not verify the checkpoint's
// signatures. Use State.CheckCheckpoint for that.
func CheckProof(leaf []byte, path [][]byte, checkpoint string) (Record, Note, error) {
	r, err := ParseLeaf(leaf)
	if err != nil {
		return r, Note{}, err
	}
	n, err := ParseNote(checkpoint)
	if err != nil {
		return r, n, err
	}
	return r, n, checkLeaf(leaf, r.Seq, path, n.Size, n.Root)
}

// CheckCheckpoint checks that a checkpoint belongs to the same audit log as s, and that a majority
// of s.Signers signed it.
func (s State) CheckCheckpoint(n Note) error {
	if n.Origin != s.Origin() {
		return fmt.Errorf("the checkpoint belongs to another log: %s", n.Origin)
	}
	if err := n.CheckSignatures(s.Signers, nil); err != nil {
		return fmt.Errorf("checkpoint over %d records: %w", n.Size, err)
	}
	return nil
}

// checkLeaf checks the inclusion proof of a leaf in a tree of the given size and root.
func checkLeaf(leaf []byte, seq uint64, path [][]byte, size uint64, root tlog.Hash) error {
	proof, err := treeHashes(path)
	if err != nil {
		return err
	}
	if seq >= size {
		return fmt.Errorf("record %d comes after the checkpoint over %d records", seq, size)
	}
	if err := tlog.CheckRecord(tlog.RecordProof(proof), int64(size), root, int64(seq), LeafHash(leaf)); err != nil {
		return fmt.Errorf("record %d is not in the log of the checkpoint over %d records: %w", seq, size, err)
	}
	return nil
}

// treeHashes parses the hashes of a Merkle proof. Even a tree of 2^63 records needs no more than
// 128 hashes.
func treeHashes(list [][]byte) ([]tlog.Hash, error) {
	if len(list) > 128 {
		return nil, errors.New("the proof has too many hashes")
	}
	out := make([]tlog.Hash, len(list))
	for i, h := range list {
		if len(h) != tlog.HashSize {
			return nil, fmt.Errorf("the proof has a hash of %d bytes", len(h))
		}
		copy(out[i][:], h)
	}
	return out, nil
}
