package audit

import (
	"crypto/sha256"

	"golang.org/x/mod/sumdb/tlog"
)

// tree is a Merkle tree (RFC 6962, section 2.1) to which leaf hashes are appended. It keeps only
// the roots of its complete subtrees: one for each set bit of size, the largest first.
type tree struct {
	size uint64
	edge []tlog.Hash
}

func (t *tree) add(leaf tlog.Hash) {
	h := leaf
	for bit := t.size; bit&1 == 1; bit >>= 1 {
		last := len(t.edge) - 1
		h = tlog.NodeHash(t.edge[last], h)
		t.edge = t.edge[:last]
	}
	t.edge = append(t.edge, h)
	t.size++
}

func (t *tree) root() tlog.Hash {
	if t.size == 0 {
		return emptyRoot
	}
	h := t.edge[len(t.edge)-1]
	for i := len(t.edge) - 2; i >= 0; i-- {
		h = tlog.NodeHash(t.edge[i], h)
	}
	return h
}

// emptyRoot is the SHA-256 of the empty string.
var emptyRoot tlog.Hash = sha256.Sum256(nil)
