package audit

import (
	"bytes"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/fsm"
)

// exportChunk is the target size of each message in an export stream, in bytes. Some messages are
// slightly larger.
const exportChunk = 128 << 10

// chunkWriter splits an export into messages.
type chunkWriter struct {
	buf  bytes.Buffer
	send func([]byte) error
}

func (c *chunkWriter) Write(p []byte) (int, error) {
	c.buf.Write(p)
	if c.buf.Len() < exportChunk {
		return len(p), nil
	}
	return len(p), c.flush()
}

func (c *chunkWriter) flush() error {
	if c.buf.Len() == 0 {
		return nil
	}
	defer c.buf.Reset()
	return c.send(bytes.Clone(c.buf.Bytes()))
}

// Export streams the audit log in the format of docs/reference/formats.md. Encrypted fields stay
// encrypted.
func (s *Service) Export(req *hizov1.ExportRequest, stream grpc.ServerStreamingServer[hizov1.ExportChunk]) error {
	export := &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.AuditExport)}}
	res, err := s.gate.Do(stream.Context(), export)
	if err != nil {
		return err
	}
	slot, err := s.open.Acquire(stream.Context(), res.Account, 1)
	if err != nil {
		return err
	}
	defer slot.Release()
	from, to := req.GetFrom(), req.GetTo()
	if to == 0 {
		newest, ok := res.Store.LatestCheckpoint()
		if !ok {
			return apierror.NotFound(
				"no checkpoint has been signed yet: try again in a few seconds, or name an end with --to")
		}
		to = newest.Size
	}
	if from > to && req.GetTo() == 0 {
		return apierror.Invalid("from",
			"the newest checkpoint covers %d records, and record %d is asked for: if a checkpoint over more was seen, this log was rolled back, as by a restore from a backup", to, from)
	}
	if size := res.Store.AuditSize(); to > size || from > to {
		return apierror.Invalid("to", "the log has %d records: --from and --to can't be higher", size)
	}
	part := cluster.Export{From: from, To: to}
	if first := res.Store.AuditFirst(); from < first {
		if from > 0 || to < first {
			return prunedError(res.Store, from,
				"`hizo audit verify DIRECTORY` verifies the archive, and brings a --state up to date")
		}
		part.From, part.WithStart = first, true
	}
	out := &chunkWriter{send: func(b []byte) error {
		if _, err := s.gate.Recheck(stream.Context(), res, export); err != nil {
			return err
		}
		return stream.Send(&hizov1.ExportChunk{Data: b})
	}}
	if err := part.Write(out, res.Store); err != nil {
		return err
	}
	return out.flush()
}

// prunedError returns the error for an audit record that was pruned. The `next` argument is advice
// for the client, and is appended to the message.
func prunedError(store *fsm.Store, seq uint64, next string) error {
	first, since := store.AuditFirst(), ""
	for rec, err := range store.AuditRecords(first, first+1) {
		if err == nil {
			since = " (" + audit.TimeText(rec.Time) + ")"
		}
	}
	return apierror.NotFound("record %d is only in the archive, the nodes have the records from %d%s on: %s", seq,
		first, since, next)
}
