package retention_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/fsm"
)

// archived returns a cluster whose file archive has at least two objects, all ten days old. It also
// returns the sequence number that follows the archived records.
func archived(t *testing.T, nodes int) (*fixture, uint64) {
	t.Parallel()
	w := start(t, nodes)
	for _, n := range w.Nodes {
		check(t, sink.MarkDirectory(w.dir, n.ID))
	}
	w.FillLog(t, 300, "first")
	w.later(2 * time.Hour)
	w.FillLog(t, 300, "second")
	size := w.later(10 * day)
	w.put("file", true, "", "directory", w.dir)
	w.shipped(size)
	return w, w.objects(size - 1)[0].To
}

func TestNothingIsDroppedThatTheArchiveCannotShow(t *testing.T) {
	t.Parallel()
	for reason, damage := range map[string]func(first, second string) error{
		"no such file": func(first, _ string) error { return os.Remove(first) },
		"other records": func(first, second string) error {
			return errors.Join(os.Remove(first), os.Link(second, first))
		},
		"failed verification": func(first, _ string) error {
			text, err := os.ReadFile(first)
			return errors.Join(err, os.Remove(first),
				os.WriteFile(first, bytes.Replace(text, []byte("first"), []byte("frist"), 1), 0o600))
		},
	} {
		t.Run(reason, func(t *testing.T) {
			w, size := archived(t, 1)
			objects := w.objects(0)
			check(t, damage(filepath.Join(w.dir, objects[0].Name), filepath.Join(w.dir, objects[1].Name)))
			w.keep(7 * day)
			w.held(reason)
			w.resend(0, objects[0].To)
			w.pruned(size)
		})
	}
}

// Every node validates an AuditPrune command, so a leader cannot prune records early.
func TestLeaderCannotPruneEarly(t *testing.T) {
	w, _ := archived(t, 1)
	objects := w.objects(0)
	// Remove an archive object, so that the leader's background task does not prune records by
	// itself.
	check(t, os.Remove(filepath.Join(w.dir, objects[0].Name)))
	prune := func(what string, want fsm.Code, from, to uint64) {
		t.Helper()
		result, _ := w.Leader().Term().Propose(t.Context(), &fsm.AuditPrune{Sink: "s", From: from, To: to},
			fsm.Audit{Action: sink.ActionPrune, Resource: "sink/s", Decision: fsm.Allowed})
		if result.Code != want {
			t.Errorf("%s: code %v, want %v", what, result.Code, want)
		}
	}
	prune("without a retention", fsm.CodeDenied, 0, objects[0].To)
	w.keep(11 * day)
	prune("young records", fsm.CodeDenied, 0, objects[0].To)
	w.keep(7 * day)
	prune("without an object", fsm.CodeDenied, 0, objects[1].To)
	prune("past the oldest object", fsm.CodeDenied, objects[1].From, objects[1].To)
	prune("the oldest object", fsm.CodeOK, 0, objects[0].To)
}

func TestMembersOverTheGap_Slow(t *testing.T) {
	w, size := archived(t, 3)
	away := w.Nodes[2]
	if away == w.Leader() {
		away = w.Nodes[1]
	}
	early, err := w.verify(w.trust().InitialState())
	check(t, err)
	w.Kill(away)
	check(t, os.Remove(filepath.Join(w.dir, ".hizo-node-"+away.ID)))
	w.FillLog(t, 300, "third")
	all := w.later(10 * day)
	w.keep(7 * day)
	w.held("node " + away.ID + " does not share")
	check(t, sink.MarkDirectory(w.dir, away.ID))
	w.pruned(size)
	w.Await("the node to be missed", func() bool {
		return strings.Contains(w.failure(), "node "+away.ID+" has signed no checkpoint")
	})
	w.Restart(away)
	w.AwaitReady()
	w.Await("three signatures", func() bool { // the node may miss the first checkpoint after its start
		w.FillLog(t, 1, "")
		cp, _ := w.store().LatestCheckpoint()
		return len(cp.Signatures) == 3
	})
	w.pruned(all)

	joiner := w.Add()
	w.Join(joiner)
	w.Approve(joiner.ID)
	w.Await("four signatures", func() bool {
		w.FillLog(t, 1, "")
		cp, _ := joiner.Store().LatestCheckpoint()
		return len(cp.Signatures) == 4
	})
	all = w.store().AuditFirst()
	if r, err := w.verify(w.trust().InitialState()); err != nil || r.First != all || len(r.State.Signers) != 4 ||
		joiner.Store().AuditFirst() != all {
		t.Errorf("verified from record %d on, with %d signers: %v", r.First, len(r.State.Signers), err)
	}

	// A verifier may have saved its state at a record that has since been pruned. It catches up by
	// reading the archive.
	_, err = w.verify(early.State)
	wantError(t, err, "the nodes have the records from "+strconv.FormatUint(all, 10)+" (20")
	caughtUp, err := w.verifyArchive(early.State)
	check(t, err)
	_, err = w.verify(caughtUp.State)
	check(t, err)
	early.State.Edge[0][0] ^= 1
	_, err = w.verifyArchive(early.State)
	wantError(t, err, "do not belong")

	check(t, os.Remove(filepath.Join(w.dir, w.objects(0)[1].Name)))
	_, err = w.verifyArchive(w.trust().InitialState())
	wantError(t, err, "no object before this one")
}

// Verification must detect a forged archive object that has a valid end line and begins between two
// checkpoints.
func TestForgedStartIsFound(t *testing.T) {
	w, size := archived(t, 1)
	w.resend(size-3, size)
	var object fsm.ArchiveObject
	w.Await("the records again", func() bool {
		for _, object = range w.objects(0) {
			if object.From == size-3 {
				return true
			}
		}
		return false
	})
	if r, err := w.verifyArchive(w.trust().InitialState()); err != nil || r.Records != size {
		t.Errorf("objects that overlap have %d records, want %d: %v", r.Records, size, err)
	}
	text, err := os.ReadFile(filepath.Join(w.dir, object.Name))
	check(t, err)
	body, from := text[:bytes.LastIndex(text, []byte(`{"type":"end"`))], w.trust().InitialState()
	verify := func(body []byte) error {
		end := fmt.Sprintf(`{"type":"end","leaves":%d,"checkpoints":%d,"sha256":"%x"}`+"\n",
			bytes.Count(body, []byte(`"type":"leaf"`)), bytes.Count(body, []byte(`"type":"checkpoint"`)),
			sha256.Sum256(body))
		_, err := audit.Verify(strings.NewReader(string(body)+end), from)
		return err
	}
	check(t, verify(body))
	wantError(t, verify(body[:bytes.LastIndex(body, []byte(`{"type":"leaf"`))]), "ends before the checkpoint")
	for _, body := range [][]byte{body, body[:bytes.LastIndex(body, []byte(`{"type":"checkpoint"`))]} {
		for i := 0; i < len(body); i += 3 {
			if body[i] ^= 1; verify(body) == nil {
				t.Fatalf("verified with a change at the end of %q", body[max(0, i-60):i+1])
			}
			body[i] ^= 1
		}
	}
}

func TestFullObjectDoesNotWaitForItsHour_Slow(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	w.put("file", true, "", "directory", w.dir)
	for range 4 {
		w.FillLog(t, 7000, strings.Repeat("x", 1000))
	}
	w.shipped(1)
	info, err := os.Stat(filepath.Join(w.dir, w.objects(0)[0].Name))
	check(t, err)
	if info.Size() > 64<<20 || info.Size() < 48<<20 || info.Mode() != 0o440 {
		t.Errorf("the object has %d bytes and the mode %v", info.Size(), info.Mode())
	}
}

func TestFileCatchesUpAndRotates(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	dir := filepath.Join(w.dir, "logs")
	w.put("file", false, "", "directory", dir, "max-mib", "1")
	w.FillLog(t, 2500, strings.Repeat("x", 1000))
	w.held("no such file")
	name, size := filepath.Join(dir, "hizo-audit-s.jsonl"), w.store().AuditSize()
	check(t, errors.Join(os.Mkdir(dir+"~", 0o700), os.WriteFile(dir+"~/hizo-audit-s.jsonl", []byte(`{"torn`), 0o600),
		os.Rename(dir+"~", dir)))
	w.shipped(size)
	files, _ := filepath.Glob(name + "*")
	next := uint64(0)
	for _, file := range slices.Backward(files) {
		text, err := os.ReadFile(file)
		if check(t, err); len(text) > 1<<20 {
			t.Errorf("%s has %d bytes", file, len(text))
		}
		for line := range bytes.Lines(text) {
			var record struct{ Seq json.Number }
			if json.Unmarshal(line, &record) == nil && record.Seq.String() == fmt.Sprint(next) {
				next++
			}
		}
	}
	if next < size {
		t.Errorf("record %d is missing in %v", next, files)
	}
}

func TestFileStaysInItsDirectory(t *testing.T) {
	t.Parallel()
	outside := t.TempDir()
	allowed, victim := filepath.Join(outside, "logs"), filepath.Join(outside, "logs2")
	check(t, errors.Join(os.Mkdir(allowed, 0o700), os.Mkdir(victim, 0o700), os.Symlink("../logs2", allowed+"/link"),
		os.Symlink(victim+"/file", allowed+"/hizo-audit-s.jsonl")))
	send := func(dir, name string) error {
		s, err := sink.NewFile(sink.Settings{
			Directories: []string{allowed}, Sink: fsm.Sink{Name: name, Options: options("directory", dir)},
		})
		if err != nil {
			return err
		}
		return s.Send(t.Context(), sink.Batch{Records: make([]sink.Record, 1)})
	}
	check(t, send(allowed, "other"))
	for _, dir := range []string{"", ".", victim, allowed + "/../logs2", allowed + "/link", allowed} {
		err := send(dir, "s")
		if written, _ := os.ReadDir(victim); err == nil || len(written) > 0 {
			t.Errorf("directory %q: wrote %v: %v", dir, written, err)
		}
	}
}
