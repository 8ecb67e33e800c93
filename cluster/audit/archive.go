package audit

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"golang.org/x/mod/sumdb/tlog"
)

// objectSuffix is the file name suffix of archive objects. Each object is an export of a range of
// audit records, and ends at a checkpoint. The ranges of different objects may overlap, because
// records can be resent.

const objectSuffix = ".jsonl"

// ObjectName returns a new archive object name for the records in the range [from, to). The origin
// argument is the name of the audit log. The result has the form
// CLUSTER[-RESTORE]/FIRST-LAST-RANDOM.jsonl. The random part makes the name unique, and keeps an
// attacker from creating the object in advance.
func ObjectName(origin string, from, to uint64) string {
	log := strings.ReplaceAll(strings.TrimPrefix(origin, Origin("")), "/", "-")
	return fmt.Sprintf("%s/%016d-%016d-%s%s", log, from, to-1, rand.Text()[:12], objectSuffix)
}

// VerifyArchive verifies all objects in the archive directory of one audit log, and checks that they
// agree with the state given in `from`. The error wraps a *VerifyError if an object is invalid or
// the records have a gap, even among records that `from` already covers. If the archive ends before
// `from` does, the two cannot be compared.
//
// The archive may begin at any record, but not after the end of a `from` that covers any records.
// Report.First gives that record's sequence number. Report.Records counts each newly verified record
// once, even if objects overlap.
func VerifyArchive(ctx context.Context, dir fs.FS, from State) (Report, error) {
	objects, err := listObjects(dir)
	if err != nil {
		return Report{}, err
	}
	roots := make(map[uint64]tlog.Hash, len(objects)) // root hash of the log at the end of each object
	for _, o := range objects {
		roots[o.to] = tlog.Hash{}
	}
	all, read := Report{State: from}, from.trust().InitialState()
	for i, o := range objects {
		if err := ctx.Err(); err != nil {
			return Report{}, err
		}
		one, err := o.verify(dir, read, roots)
		if err == nil && read.Size < from.Size && from.Size <= o.to {
			// This object links the earlier ones to `from`, whose signers apply from here on.
			one, err = o.verify(dir, from, nil)
		}
		if err != nil {
			return Report{}, fmt.Errorf("%s: %w", o.name, err)
		}
		if i == 0 {
			all.First, all.FirstTime = one.First, one.FirstTime
		}
		if o.to > read.Size {
			read = one.State
		}
		if o.to > all.State.Size {
			all.Records += o.to - max(o.from, all.State.Size)
			all.Checkpoints += one.Checkpoints
			all.State = one.State
		}
	}
	return all, nil
}

// object is a file of an archive. According to its name, it holds the records in [from, to).
type object struct {
	name     string
	from, to uint64
}

// listObjects returns the objects in dir, ordered by name. There is at least one.
func listObjects(dir fs.FS) ([]object, error) {
	entries, err := fs.ReadDir(dir, ".")
	if err != nil {
		return nil, err
	}
	var objects []object
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), objectSuffix) {
			continue
		}
		var first, last uint64
		if _, err := fmt.Sscanf(e.Name(), "%d-%d-", &first, &last); err != nil {
			return nil, fmt.Errorf("%s: this is not the name of an object: move the file out of the archive", e.Name())
		}
		objects = append(objects, object{e.Name(), first, last + 1})
	}
	if len(objects) == 0 {
		return nil, errors.New(
			"the directory contains no archive objects: pass the directory that is named after the cluster's ID")
	}
	return objects, nil
}

// verify verifies the object, continuing from `state`, and fills in `roots` (see verifier.roots). An
// object that ends before `state` does must instead match the root hash that `roots` already holds.
func (o object) verify(dir fs.FS, state State, roots map[uint64]tlog.Hash) (Report, error) {
	invalid := func(from, to uint64, reason string) (Report, error) {
		return Report{}, &VerifyError{Line: 1, From: from, Seq: to - 1, Reason: reason}
	}
	if o.from > state.Size && state.Size > 0 {
		return invalid(state.Size, o.from, "no object before this one holds these records")
	}
	f, err := dir.Open(o.name)
	if err != nil {
		return Report{}, err
	}
	defer f.Close()
	var r Report
	nested := o.to < state.Size
	if nested {
		r, err = Verify(f, state.trust().InitialState())
	} else {
		v := newVerifier(f, state)
		v.roots = roots
		r, err = v.run()
	}
	switch {
	case err != nil:
		return Report{}, err
	case r.First != o.from || r.State.Size != o.to || r.Unsigned > 0:
		return invalid(o.from, o.to, "the object does not hold the signed records that its name says")
	case nested && r.State.Root() != roots[o.to]:
		return invalid(o.from, o.to, "an earlier object holds other records")
	}
	return r, nil
}
