package recovery

import (
	"context"
	"fmt"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
)

// Pending is the last step of a recovery from a lost quorum. When the recovered node runs again,
// Pending commits the records about the recovery to the Raft log.
type Pending struct {
	replica *replica.Replica
	file    replica.SealedFile[progress]
}

// OpenPending is called at startup, and reads the node's recovery file if there is one. It returns
// ErrUnfinished if a recovery was interrupted before Raft's configuration was rewritten.
func OpenPending(r *replica.Replica) (*Pending, error) {
	p := &Pending{replica: r, file: progressFile(r)}
	rec, exists, err := p.file.Load(r.Ctx)
	if err != nil {
		return nil, fmt.Errorf("read the file of a recovery: %w", err)
	}
	if exists && rec.Stage != stageDone {
		return nil, ErrUnfinished
	}
	return p, nil
}

// Commit commits the record of a pending recovery, if there is one, and then removes the lost
// members. It runs at the start of a leader's term, before any other record is proposed. It is safe
// to repeat.
func (p *Pending) Commit(ctx context.Context, t *replica.Term) {
	rec, exists, err := p.file.Load(ctx)
	if err != nil || !exists {
		return
	}
	record := rec.Record
	step := func(body fsm.Body, settled fsm.Code, audit fsm.Audit) error {
		cmd := replica.NodeCommand(p.replica.Config.ID, body, audit)
		cmd.Term = t.Number()
		encoded, err := replica.EncodeRecord(cmd)
		if err != nil {
			return err
		}
		// Bypass the proposer's queue, which does not accept records yet. Use the last cluster time
		// as the timestamp. Advancing cluster time to the present would need the approval of the
		// voters that were lost.
		result, err := p.replica.Proposer.ProposeDirect(ctx, encoded, p.replica.Store.Time())
		if err == nil && result.Code != settled {
			err = replica.ResultError(result)
		}
		return err
	}
	const first, maxWait = 200 * time.Millisecond, 30 * time.Second
	// back off, because each rejected proposal adds an audit record
	for wait := first; ; wait = min(2*wait, maxWait) {
		err := step(&record, fsm.CodeExists, fsm.Audit{
			Action: fsm.ActionRecover, Resource: "cluster", Decision: fsm.Allowed,
		})
		for _, id := range record.Abandoned {
			if err == nil {
				err = step(&fsm.MemberRemove{ID: id}, fsm.CodeNotFound,
					fsm.Audit{Action: fsm.ActionRemove, Resource: "node/" + id, Decision: fsm.Allowed})
			}
		}
		if err == nil {
			err = p.file.Remove()
		}
		if err == nil {
			p.replica.Log.Warn("the recovery from a lost quorum is in the audit log; key holders have to unseal the cluster",
				"last_index", record.LastIndex, "last_term", record.LastTerm, "abandoned", record.Abandoned, "survivors",
				record.Survivors, "by", record.By)
			return
		}
		p.replica.Log.Error("the recovery is not in the audit log yet", "error", err)
		if !replica.Pause(ctx, wait) {
			return
		}
	}
}
