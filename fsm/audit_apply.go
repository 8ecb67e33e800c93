package fsm

import (
	"math/bits"

	"golang.org/x/mod/sumdb/tlog"
)

// audit appends the audit records of the command to the tree.
func (t *tx) audit(out *outcome) {
	cmd := &t.cmd
	for i := range cmd.Audits {
		a := &cmd.Audits[i]
		r := AuditRecord{
			Seq: t.size, Index: t.index, Time: t.time, Principal: cmd.Principal,
			Action: a.Action, Resource: a.Resource, Decision: a.Decision, Policies: a.Policies,
			Outcome: out.Code, Detail: a.Detail, Count: max(a.Count, 1),
			Generation: a.Generation, Private: a.Private,
		}
		if a.Decision != Allowed && out.Code == CodeOK {
			r.Outcome = CodeDenied
		}
		if i < len(out.versions) {
			r.Version = out.versions[i]
		}
		if t.kind.Action != "" {
			r.Action, r.Detail = t.kind.Action, out.detail
		}
		if out.note != "" {
			r.Detail = joinDetails(r.Detail, out.note)
		}
		switch {
		case out.Duplicate:
			r.Detail = joinDetails(r.Detail, "duplicate")
		case i < len(out.withheld) && out.withheld[i]:
			r.Detail = joinDetails(r.Detail, "withheld: another reference of the request was refused")
		}
		t.appendLeaf(&r)
	}
}

// joinDetails joins two parts of a detail.
func joinDetails(detail, more string) string {
	if detail == "" {
		return more
	}
	return detail + "; " + more
}

func (t *tx) appendLeaf(r *AuditRecord) {
	leaf := t.s.packer.leaf(r)
	t.hashes = t.edge.hashes(t.hashes, t.size, tlog.RecordHash(leaf))
	t.set(prefixLeaf, t.size, leaf)
	t.size++
}

// writeHashes writes the hashes that the last leaf of a pack has completed: its own, and one for
// each subtree that ends with it.
func (t *tx) writeHashes() {
	for n, rest := t.s.size, t.hashes; n < t.size; n++ {
		size := (1 + bits.TrailingZeros64(n+1)) * tlog.HashSize
		if (n+1)%packSize == 0 {
			t.set(prefixHash, n, rest[:size])
		}
		rest = rest[size:]
	}
}
