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
	From   uint64 `placeholder:"SEQUENCE" help:"Show the records from this sequence number on, instead of the newest ones."`
	Follow bool   `short:"f" help:"Keep running and show new records as they are written."`
}

func (c *tailCmd) Run(s *cli.Session, cl *client.Client) error {
	request := &hizov1.TailRequest{From: c.From, Last: c.Last, Follow: c.Follow}
	out := cli.Stream{Session: s, Head: RecordHead, Format: "%-8s  %-24s  %-20s  %-16s  %-24s  %-8s  %-10s  %-21s  %s"}
	for {
		next, err := tail(s.Ctx, cl, request, func(r *hizov1.AuditRecord) error {
			return out.Print(func() ([]byte, error) { return cli.MessageJSON(r) }, RecordRow(r))
		})
		switch {
		case err == nil, s.Ctx.Err() != nil: // Ctrl-C is the normal way to stop --follow
			return nil
		case !c.Follow || next == 0 || !isConnectionError(err):
			return err
		}
		// The stream broke after it delivered some records, for example during a leader failover.
		// Resume after the last record shown.
		request = &hizov1.TailRequest{From: next, Follow: true}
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
