package audit

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc/codes"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type tailCmd struct {
	Last   uint32 `short:"n" default:"20" help:"How many of the newest records to show."`
	From   uint64 `placeholder:"SEQUENCE" help:"Show the records starting at this sequence number, instead of the newest ones."`
	Follow bool   `short:"f" help:"Keep running and show new records as they are written."`
}

func (c *tailCmd) Run(s *cli.Session, cl *client.Client) error {
	request := &hizov1.TailRequest{From: c.From, Last: c.Last, Follow: c.Follow}
	out := cli.Stream{Session: s, Head: RecordHead, Format: "%-8s  %-24s  %-20s  %-16s  %-24s  %-8s  %-10s  %-21s  %s"}
	// One audit record can arrive as several rows with the same sequence number, and the stream can
	// break between them. Count the rows, so that none is printed twice after reconnecting.
	var last uint64
	// Both counters refer to the rows of the record numbered `last`. shown is how many were printed
	// in total, and received is how many arrived on the current stream.
	var shown, received int
	for {
		next, err := tail(s.Ctx, cl, request, func(r *hizov1.AuditRecord) error {
			if r.GetSequence() != last {
				last, shown, received = r.GetSequence(), 0, 0
			}
			if received++; received <= shown {
				return nil
			}
			shown++
			return out.Print(func() ([]byte, error) { return cli.MessageJSON(r) }, RecordRow(r))
		})
		switch {
		case err == nil, s.Ctx.Err() != nil: // Ctrl-C is the normal way to stop --follow
			return nil
		case !c.Follow || next == 0 || !isConnectionError(err):
			return err
		}
		// The stream broke, for example in a failover. Resume at the last record shown, because
		// that record may have more rows. From must be at least 1, because 0 selects the newest
		// records. So if the last record shown is record 0, it is skipped. That is safe, because
		// record 0 has only one row.
		request, received = &hizov1.TailRequest{From: max(last, 1), Follow: true}, 0
	}
}

// isConnectionError reports whether an error is a connection failure rather than a response of the
// server.
func isConnectionError(err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	return ok &&
		(e.Code == codes.Unavailable || e.Reason == "" && (e.Code == codes.Unknown || e.Code == codes.Internal))
}

// tail prints the audit records from one gRPC stream. It returns the sequence number after the last
// record printed, or 0 if it printed none.
func tail(
	ctx context.Context, cl *client.Client, r *hizov1.TailRequest, show func(*hizov1.AuditRecord) error,
) (next uint64, err error) {
	records, err := cl.Audit().Tail(ctx, r)
	if err != nil {
		return 0, err
	}
	for {
		record, err := records.Recv()
		if errors.Is(err, io.EOF) {
			return next, nil
		}
		if err != nil {
			return next, err
		}
		if err := show(record); err != nil {
			return next, err
		}
		next = record.GetSequence() + 1
	}
}
