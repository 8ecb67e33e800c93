package retention_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/fsm"
)

// putArchive configures and activates a file archive.
func (w *fixture) putArchive(name, dir string, lock time.Duration) error {
	_, err := w.alice.Sinks().PutSink(w.request(), &hizov1.PutSinkRequest{Now: true, Sink: &hizov1.Sink{
		Name: name, Kind: "file", Archive: true, Options: map[string]string{"directory": dir},
		LockForSeconds: int64(lock / time.Second),
	}})
	return err
}

// Audit records are pruned only after every archive has stored them, because a damaged archive can
// be repaired only while the nodes still hold the records.
func TestEveryArchiveHasToShowTheRecords(t *testing.T) {
	w, size := archived(t, 1)
	check(t, w.putArchive("sound", w.dir, 365*day))
	caughtUp := func(size uint64) {
		w.Await("both archives", func() bool {
			return min(w.store().SinkCursor("s").Next, w.store().SinkCursor("sound").Next) >= size
		})
	}
	caughtUp(size)
	lost := w.objects(0)[0]
	check(t, os.Remove(filepath.Join(w.dir, lost.Name)))
	w.keep(7 * day)
	w.held("no such file")
	caughtUp(w.later(2 * time.Hour)) // allow time for the intact archive to be checked
	w.held("no such file")
	w.resend(0, lost.To)
	w.pruned(size)
}

func TestLockOutlastsTheRetention(t *testing.T) {
	w, _ := archived(t, 1)
	_, err := w.alice.Sinks().SetRetention(w.request(),
		&hizov1.SetRetentionRequest{KeepSeconds: 365 * 86400, Now: true})
	wantError(t, err, "--lock-for")
	w.keep(30 * day)
	wantError(t, w.putArchive("short", w.dir, 7*day), "--lock-for")
	w.keep(400 * day) // extending the retention must always be possible
	w.later(400 * day)
	w.held("--lock-for")
}

func TestRecordsOfAWrongClockAreDropped(t *testing.T) {
	w, _ := archived(t, 1)
	w.later(300 * day)
	w.shipped(w.later(2 * time.Hour))
	misdated := w.store().AuditSize()
	w.FillLog(t, 0, "")
	w.clock.Advance(-300 * day)
	w.Must(fsm.Command{Principal: "user/alice", Body: &fsm.ClockCorrect{}, Audits: []fsm.Audit{
		{Action: "clock.correct", Decision: fsm.Allowed},
	}})
	w.later(6 * day)
	w.keep(7 * day)
	w.shipped(w.later(2 * time.Hour))
	if first := w.store().AuditFirst(); first >= misdated {
		t.Fatalf("%d records were dropped after six days", first)
	}
	w.later(10 * day)
	w.pruned(misdated)
}

// The leader may store an archive object but then fail to record it in the cluster's state. Retries
// must not store more copies of the object, because locked objects cannot be deleted.
func TestUnrecordedObjectIsStoredOnce(t *testing.T) {
	t.Parallel()
	w := start(t, 3)
	size := w.later(2 * time.Hour)
	old, next := w.Leader(), w.Nodes[0]
	if next == old {
		next = w.Nodes[1]
	}
	sender, err := sink.NewFile(sink.Settings{
		Sink: fsm.Sink{
			Name: "s", Archive: true, LockFor: 1, Options: options("directory", w.dir),
		}, Directories: []string{w.dir}, Term: old.Term(),
	})
	check(t, err)
	w.Transfer(old, next)
	for range 3 {
		if reached, err := sender.(sink.Shipper).Ship(t.Context(), 0, 0); err == nil || reached > 0 {
			t.Fatalf("a former leader came to record %d: %v", reached, err)
		}
	}
	if files, _ := filepath.Glob(w.dir + "/*/*"); len(files) != 1 {
		t.Errorf("stored %v, want one object", files)
	}
	w.put("file", true, "", "directory", w.dir)
	w.shipped(size)
	if r, err := w.verifyArchive(w.trust().InitialState()); err != nil || r.Records < size {
		t.Errorf("with the next leader's objects, the archive has %d of %d records: %v", r.Records, size, err)
	}
}

func TestPruningGoesOnOverARestore(t *testing.T) {
	w, _ := archived(t, 1)
	w.backUpAndRestore()
	w.FillLog(t, 600, "restored")
	size := w.later(10 * day)
	w.keep(7 * day)
	w.pruned(size)
	r, err := w.verify(w.trust().InitialState())
	check(t, err)
	w.prove(300, r.State)
	w.backUpAndRestore()
}
