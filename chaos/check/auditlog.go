package check

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/cluster/audit"
)

// releases maps each kind of call that returns a secret value to the action name in its audit
// record.
var releases = map[string]string{
	history.Reveal: "reveal", history.UseOf: "reveal", history.Reread: "reveal", history.RotatedLogin: "reveal",
	history.Inject: "inject", history.Lease: "lease", history.Start: "inject",
}

// done reports whether a record's action was allowed and took effect.
func done(r audit.Record) bool {
	return audit.DecisionText(r.Decision) == "allowed" && audit.OutcomeText(r.Outcome) == "ok"
}

// AuditLog checks an export of the audit log. The signatures must verify against the cluster's
// trust file, and the content must match the checkpoints seen during the run. Each call that
// returned secret values must have its own record, with the correct secret, version and caller.
func AuditLog(
	export []byte, trust string, notes []string, events []history.Event,
) (records uint64, violations []string) {
	from, err := audit.ParseTrust(trust)
	if err != nil {
		return 0, []string{fmt.Sprintf("audit: %v", err)}
	}
	report, err := audit.Verify(bytes.NewReader(export), from.InitialState())
	if err != nil {
		return 0, []string{fmt.Sprintf("audit: %v", err)}
	}
	leaves, err := exportedLeaves(export)
	if err != nil {
		return 0, []string{fmt.Sprintf("audit: %v", err)}
	}
	tree, err := treeOf(leaves)
	if err != nil {
		return 0, []string{fmt.Sprintf("audit: %v", err)}
	}
	return report.Records, slices.Concat(checkCheckpoints(tree, len(leaves), notes), checkReleases(leaves, events),
		checkSessions(leaves), checkSweeps(leaves, events))
}

// checkReleases checks that each call that returned a secret value has its own audit record, and
// that the record names the correct secret, version and caller.
func checkReleases(leaves [][]byte, events []history.Event) (violations []string) {
	owner := map[uint64]int{} // maps an audit sequence number to the ID of the call that it belongs to
	for _, e := range events {
		action, gives := releases[e.Kind]
		if !gives || e.Outcome != history.OK || e.Version == 0 && e.Kind != history.Lease && len(e.Values) == 0 {
			continue
		}
		if other, taken := owner[e.Audit]; taken {
			violations = append(violations, fmt.Sprintf("audit: calls %d and %d both released by record %d", other,
				e.ID, e.Audit))
		}
		owner[e.Audit] = e.ID
		if e.Audit >= uint64(len(leaves)) {
			violations = append(violations, fmt.Sprintf("audit: call %d released %s by record %d, and there are %d",
				e.ID, e.Key, e.Audit, len(leaves)))
			continue
		}
		if e.Kind == history.Start {
			violations = append(violations, checkStartRecord(leaves[e.Audit], e)...)
			continue
		}
		r, err := audit.ParseLeaf(leaves[e.Audit])
		if err != nil || r.Principal != e.Principal || r.Action != action || r.Resource != e.Key ||
			r.Version != e.Version || !done(r) {
			violations = append(violations,
				fmt.Sprintf("audit: call %d released version %d of %s to %s, but record %d says %s %s %s version %d %s %s (%v)",
					e.ID, e.Version, e.Key, e.Principal, e.Audit, r.Principal, r.Action, r.Resource, r.Version,
					audit.DecisionText(r.Decision), audit.OutcomeText(r.Outcome), err))
		}
	}
	return violations
}

// Session is the name of the test user who repeatedly logs in and out during a run. According to
// the audit log, this user must never receive a secret value between a logout and the next login.
const Session = "user/sec"

func checkSessions(leaves [][]byte) (violations []string) {
	in := false
	for seq, leaf := range leaves {
		r, err := audit.ParseLeaf(leaf)
		if err != nil || r.Principal != Session || !done(r) {
			continue
		}
		switch r.Action {
		case "login":
			in = true
		case "token.revoke":
			in = false
		case "reveal":
			if !in {
				violations = append(violations, fmt.Sprintf("revocation: record %d releases %s to %s after its logout",
					seq, r.Resource, Session))
			}
		}
	}
	return violations
}

// exportedLeaves returns the Merkle tree leaves of a verified audit log export. Each leaf is one
// encoded record (docs/reference/formats.md).
func exportedLeaves(export []byte) (leaves [][]byte, err error) {
	for line := range bytes.Lines(export) {
		var entry struct {
			Leaf string `json:"leaf"`
		}
		if err := json.Unmarshal(line, &entry); err != nil {
			return nil, err
		}
		if entry.Leaf == "" {
			continue
		}
		leaf, err := base64.StdEncoding.DecodeString(entry.Leaf)
		if err != nil {
			return nil, err
		}
		leaves = append(leaves, leaf)
	}
	return leaves, nil
}

// treeOf builds the Merkle tree of the leaves (RFC 6962).
func treeOf(leaves [][]byte) (tlog.HashReader, error) {
	var hashes []tlog.Hash
	read := tlog.HashReaderFunc(func(indexes []int64) ([]tlog.Hash, error) {
		out := make([]tlog.Hash, len(indexes))
		for i, at := range indexes {
			out[i] = hashes[at]
		}
		return out, nil
	})
	for n, leaf := range leaves {
		more, err := tlog.StoredHashes(int64(n), leaf, read)
		if err != nil {
			return nil, err
		}
		hashes = append(hashes, more...)
	}
	return read, nil
}

// checkCheckpoints checks that all signed checkpoints seen during the run match the given Merkle
// tree, and verifies a consistency proof from each checkpoint to the next.
func checkCheckpoints(tree tlog.HashReader, size int, notes []string) (violations []string) {
	var seen []audit.Checkpoint
	for _, text := range notes {
		note, err := audit.ParseNote(text)
		switch {
		case err != nil:
			violations = append(violations, fmt.Sprintf("audit: a checkpoint that was shown can't be read: %v", err))
		case note.Checkpoint.Size > uint64(size):
			violations = append(violations, fmt.Sprintf("audit: a checkpoint of %d records was shown, now there are %d",
				note.Checkpoint.Size, size))
		case note.Checkpoint.Size > 0:
			seen = append(seen, note.Checkpoint)
		}
	}
	slices.SortFunc(seen, func(a, b audit.Checkpoint) int { return cmp.Compare(a.Size, b.Size) })
	for i, c := range seen {
		if root, err := tlog.TreeHash(int64(c.Size), tree); err != nil || root != c.Root {
			violations = append(violations,
				fmt.Sprintf("audit: the tree of %d records is not the one that a checkpoint showed (%v)", c.Size, err))
		}
		if i == 0 {
			continue
		}
		before := seen[i-1]
		proof, err := tlog.ProveTree(int64(c.Size), int64(before.Size), tree)
		if err == nil {
			err = tlog.CheckTree(proof, int64(c.Size), c.Root, int64(before.Size), before.Root)
		}
		if err != nil {
			violations = append(violations,
				fmt.Sprintf("audit: the checkpoint of %d records is not consistent with the one of %d: %v", c.Size,
					before.Size, err))
		}
	}
	return violations
}
