package audit

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"strings"
)

// An archive has one directory for each log, and in it objects: exports with a Start that end at a checkpoint. Objects may overlap,
// because a new leader or an operator may send records again.

const objectSuffix = ".jsonl"

// ObjectName returns a new name for the records [from, to) of the log with this origin: CLUSTER[-RESTORE]/FIRST-LAST-RANDOM.jsonl.
// Nobody can take the name beforehand, and it never comes again.
func ObjectName(origin string, from, to uint64) string {
	log := strings.ReplaceAll(strings.TrimPrefix(origin, Origin("")), "/", "-")
	return fmt.Sprintf("%s/%016d-%016d-%s%s", log, from, to-1, rand.Text()[:12], objectSuffix)
}

// VerifyArchive verifies all objects in the directory of one log, and that no record is missing between from and the last object. If
// from is Trust.Begin, the archive may begin anywhere: Report.First says where. Report.Records counts each record after from once.
// The error wraps a *Fault if an object is not genuine or records are missing.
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
		return Report{}, errors.New("the directory holds no object of an archive: name the directory that is called like the cluster's id")
	}
	return all, nil
}

// verifyObject continues a state with an object. An object that ends before the state is verified on its own.
func verifyObject(dir fs.FS, name string, state State) (Report, error) {
	var first, last uint64
	if _, err := fmt.Sscanf(name, "%d-%d-", &first, &last); err != nil {
		return Report{}, errors.New("this is not the name of an object: move the file out of the archive")
	}
	switch {
	case last+1 < state.Size:
		state = state.trust().Begin()
	case first > state.Size && state.Size > 0:
		return Report{}, &Fault{Line: 1, From: state.Size, Seq: first - 1, Why: "no object before this one holds these records"}
	}
	f, err := dir.Open(name)
	if err != nil {
		return Report{}, err
	}
	defer f.Close()
	r, err := Verify(f, state)
	if err == nil && (r.First != first || r.State.Size != last+1 || r.Unsigned > 0) {
		err = &Fault{Line: 1, From: first, Seq: last, Why: "the object does not hold the signed records that its name says"}
	}
	return r, err
}
