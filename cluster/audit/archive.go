package audit

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"strings"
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

// VerifyArchive verifies all objects in the archive directory of one audit log, continuing from the
// state given in `from`. The error wraps a *VerifyError if an object is invalid or the records have
// a gap.
//
// If `from` is the result of Trust.InitialState, the archive may begin at any record. Report.First
// gives that record's sequence number. Report.Records counts each newly verified record once, even
// if objects overlap.
func VerifyArchive(ctx context.Context, dir fs.FS, from State) (Report, error) {
	entries, err := fs.ReadDir(dir, ".")
	if err != nil {
		return Report{}, err
	}
	all, found := Report{State: from}, false
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), objectSuffix) {
			continue
		}
		if err := ctx.Err(); err != nil {
			return Report{}, err
		}
		one, err := verifyObject(dir, e.Name(), all.State)
		if err != nil {
			return Report{}, fmt.Errorf("%s: %w", e.Name(), err)
		}
		if !found {
			all.First, all.FirstTime, found = one.First, one.FirstTime, true
		}
		if one.State.Size > all.State.Size {
			all.Records += one.State.Size - max(one.First, all.State.Size)
			all.Checkpoints += one.Checkpoints
			all.State = one.State
		}
	}
	if !found {
		return Report{}, errors.New(
			"the directory contains no archive objects: pass the directory that is named after the cluster's ID")
	}
	return all, nil
}

// verifyObject verifies an archive object, continuing from `state`. If `state` already covers all
// of the object's records, verification starts from Trust.InitialState instead.
func verifyObject(dir fs.FS, name string, state State) (Report, error) {
	var first, last uint64
	if _, err := fmt.Sscanf(name, "%d-%d-", &first, &last); err != nil {
		return Report{}, errors.New("this is not the name of an object: move the file out of the archive")
	}
	switch {
	case last+1 < state.Size:
		state = state.trust().InitialState()
	case first > state.Size && state.Size > 0:
		return Report{}, &VerifyError{
			Line: 1, From: state.Size, Seq: first - 1, Reason: "no object before this one holds these records",
		}
	}
	f, err := dir.Open(name)
	if err != nil {
		return Report{}, err
	}
	defer f.Close()
	r, err := Verify(f, state)
	if err == nil && (r.First != first || r.State.Size != last+1 || r.Unsigned > 0) {
		err = &VerifyError{
			Line: 1, From: first, Seq: last, Reason: "the object does not hold the signed records that its name says",
		}
	}
	return r, err
}
