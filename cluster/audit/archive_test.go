package audit_test

import (
	"bytes"
	"errors"
	"math/bits"
	"path"
	"testing"
	"testing/fstest"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/backup"
)

// archivedLog is a log of 40 records that one node has signed. Record 15 reveals the given secret.
type archivedLog struct {
	*testLog
	signer *node
}

func newArchivedLog(t *testing.T, signer *node, secret string) archivedLog {
	l := begin(t, signer)
	l.records(14)
	l.add(audit.Record{Principal: "user/alice", Action: "reveal", Resource: secret})
	l.records(24)
	return archivedLog{l, signer}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (l archivedLog) note(size int64) audit.Note {
	c := audit.Checkpoint{Origin: audit.Origin(clusterID), Size: uint64(size), Root: must(tlog.TreeHash(size, l))}
	return audit.Note{Checkpoint: c, Signatures: []audit.Signature{l.signer.sign(l.t, c)}}
}

// archive adds an object to dir for each range [from, to) of records.
func (l archivedLog) archive(dir fstest.MapFS, ranges ...[2]int64) fstest.MapFS {
	for _, r := range ranges {
		from, to := r[0], r[1]
		n := l.note(max(from, 1))
		link := backup.Link{Size: n.Size, Root: n.Root[:], Members: []backup.Leaf{{Leaf: l.leaves[0]}}}
		link.Signatures = []backup.Signature{
			{Node: l.signer.id, Key: n.Signatures[0].Key[:], Signature: n.Signatures[0].Signature},
		}
		for _, h := range must(tlog.ProveRecord(int64(n.Size), 0, l)) {
			link.Members[0].Path = append(link.Members[0].Path, h[:])
		}
		start := audit.Start{Chain: []backup.Link{link}}
		for level := bits.Len64(uint64(from)); level >= 0; level-- {
			if from>>level&1 == 1 {
				start.Edge = append(start.Edge, l.hashes[tlog.StoredHashIndex(level, from>>level-1)])
			}
		}
		var out bytes.Buffer
		w := must(audit.NewWriterWithStart(&out, l.trust(), uint64(from), start))
		var err error
		for _, leaf := range l.leaves[from:to] {
			err = errors.Join(err, w.Leaf(leaf))
		}
		if err := errors.Join(err, w.Checkpoint(l.note(to).Format()), w.Close()); err != nil {
			l.t.Fatal(err)
		}
		dir[path.Base(audit.ObjectName(n.Origin, uint64(from), uint64(to)))] = &fstest.MapFile{Data: out.Bytes()}
	}
	return dir
}

// Objects whose records were verified before, in an earlier run or in an object that overlaps them,
// must still be complete and belong to the same log.
func TestArchiveRechecksVerifiedRecords(t *testing.T) {
	type dir = fstest.MapFS
	type span = [2]int64
	signer := newNode(t, "n1")
	l, fork := newArchivedLog(t, signer, "ml/db"), newArchivedLog(t, signer, "ml/other")
	fresh := l.trust().InitialState()
	saved := must(audit.VerifyArchive(t.Context(), l.archive(dir{}, span{0, 30}), fresh)).State

	for what, c := range map[string]struct {
		objects dir
		from    audit.State
		records uint64 // newly verified; 0 if verification must fail
	}{
		"complete":           {l.archive(dir{}, span{0, 10}, span{10, 20}, span{20, 30}, span{30, 40}), saved, 10},
		"overlapping":        {l.archive(dir{}, span{0, 25}, span{10, 20}, span{20, 40}, span{32, 35}), saved, 10},
		"nested":             {l.archive(dir{}, span{0, 40}, span{10, 20}), fresh, 40},
		"the oldest expired": {l.archive(dir{}, span{10, 20}, span{20, 40}), saved, 10},

		"one is deleted":     {l.archive(dir{}, span{0, 10}, span{20, 30}, span{30, 40}), saved, 0},
		"some are replaced":  {l.archive(fork.archive(dir{}, span{0, 10}, span{10, 20}), span{20, 40}), saved, 0},
		"all are replaced":   {fork.archive(dir{}, span{0, 20}, span{20, 40}), saved, 0},
		"one is added":       {l.archive(fork.archive(dir{}, span{10, 20}), span{0, 40}), fresh, 0},
		"it begins too late": {l.archive(dir{}, span{35, 40}), saved, 0},
	} {
		r, err := audit.VerifyArchive(t.Context(), c.objects, c.from)
		if _, invalid := errors.AsType[*audit.VerifyError](err); r.Records != c.records || invalid != (c.records == 0) {
			t.Errorf("%s: %d records, %v; want %d", what, r.Records, err, c.records)
		}
	}
}
