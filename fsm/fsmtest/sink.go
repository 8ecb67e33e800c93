package fsmtest

import "github.com/hizo/hizo/fsm"

// sink returns a random command for audit sinks or the retention period.
func (r *Random) sink(who string) fsm.Command {
	if cp, ok := r.store.LatestCheckpoint(); ok && r.rng.IntN(3) == 0 {
		return r.prune(who, cp.Size)
	}
	name := r.name("s", 3)
	change := fsm.SinkChange{ID: r.name("c", 3), By: who, Keep: int64(r.rng.IntN(3))}
	if r.rng.IntN(4) > 0 {
		change.Sink, change.Delete = fsm.Sink{Name: name, Kind: "file", Archive: r.rng.IntN(2) == 0}, r.rng.IntN(5) == 0
	}
	for _, c := range r.store.SinkChanges() {
		if c.Confirmed() && c.Confirmation.Due <= r.Time {
			return r.Command(who, "sink", name, &fsm.SinkEnact{ID: c.ID})
		}
		if !c.Confirmed() && r.rng.IntN(3) == 0 {
			return r.Command(who, "sink", name, &fsm.SinkCancel{ID: c.ID})
		}
		if !c.Confirmed() && r.rng.IntN(4) > 0 {
			return r.Command(who, "sink", name, &fsm.SinkConfirm{
				ID: c.ID, By: who, Due: r.Time + fsm.SinkDelay.Milliseconds(),
			})
		}
	}
	if len(r.store.SinkChanges()) == 0 && r.rng.IntN(2) == 0 {
		return r.Command(who, "sink", name, &fsm.SinkPropose{Change: change})
	}
	if r.rng.IntN(8) == 0 {
		return fsm.Command{Principal: "node/n1", Body: &fsm.SinkAdvance{
			Name: name, Old: r.store.SinkCursor(name), New: fsm.SinkCursor{Next: r.store.AuditSize()},
		}}
	}
	bodies := []fsm.Body{
		&fsm.SinkPropose{Change: change},
		&fsm.SinkConfirm{ID: change.ID, By: who, Due: r.Time + fsm.SinkDelay.Milliseconds()},
		&fsm.SinkCancel{ID: "c0"},
		&fsm.SinkEnact{ID: change.ID},
		&fsm.SinkEnactNow{Change: change},
		&fsm.SinkResend{Name: name, From: r.rng.Uint64N(10), To: r.rng.Uint64N(50)},
		&fsm.Retention{Keep: change.Keep},
	}
	return r.Command(who, "sink", name, bodies[r.rng.IntN(len(bodies))])
}

// prune returns the next command in the four-command sequence that prunes the audit log up to the
// given size. It follows the sequence deliberately, because randomly chosen commands would rarely
// occur in the required order.
func (r *Random) prune(who string, size uint64) fsm.Command {
	archive := fsm.Sink{Name: "archive", Kind: "file", Archive: true}
	if _, ok := r.store.Sink(archive.Name); !ok {
		return r.Command(who, "sink", archive.Name, &fsm.SinkEnactNow{
			Change: fsm.SinkChange{ID: "archive", By: who, Sink: archive},
		})
	}
	if r.rng.IntN(4) == 0 {
		return r.Command(who, "retention", "", &fsm.SinkEnactNow{Change: fsm.SinkChange{ID: "keep", By: who, Keep: 1}})
	}
	for o := range r.store.ArchiveObjects(archive.ID, r.store.AuditFirst()) {
		return r.Command(who, "prune", archive.Name, &fsm.AuditPrune{Sink: archive.Name, From: o.From, To: o.To})
	}
	return fsm.Command{
		Principal: "node/n1", Body: &fsm.ArchiveObject{From: r.store.AuditFirst(), To: size, Name: "object"},
	}
}
