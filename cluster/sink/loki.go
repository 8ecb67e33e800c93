package sink

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
)

var errLokiBehind = fmt.Errorf("%w, because they are too far behind the newest of their stream", ErrRejected)

// lokiSender writes to three streams, because Loki rejects a line that is more than an hour older
// than the newest line of its stream:
//
//	app="hizo"         records
//	app="hizo-late"    records that came too late for the first stream, for example in a resent range
//	app="hizo-status"  heartbeats and tests; in the first stream they would make Loki reject the backlog after an outage
type lokiSender struct {
	httpsSender
	app string // value of the Loki label "app" for the request being sent
}

// NewLoki returns a sender for Loki's push API. Its options are url, ca, cert, user and tenant.
func NewLoki(s Settings) (Sender, error) {
	h := new(lokiSender)
	err := h.configure(s, httpsProtocol{
		path: "/loki/api/v1/push", contentType: "application/json", scheme: "Bearer", options: []string{"tenant"},
		encode: h.encode, check: checkLoki,
	})
	if err != nil {
		return nil, err
	}
	if tenant := h.options["tenant"]; tenant != "" {
		h.header.Set("X-Scope-OrgID", tenant)
	}
	return h, nil
}

func (h *lokiSender) Send(ctx context.Context, b Batch) error {
	lines := b.Lines()
	h.app = appName(b)
	if err := h.deliver(ctx, b, lines); !errors.Is(err, errLokiBehind) {
		return err
	}
	h.app += "-late"
	return h.deliver(ctx, b, lines)
}

func (h *lokiSender) encode(b Batch, lines []Line) ([]byte, error) {
	values := make([][2]string, len(lines))
	for i, l := range lines {
		values[i] = [2]string{strconv.FormatInt(l.Time.UnixNano(), 10), string(l.Text)}
	}
	return fmt.Appendf(nil, `{"streams":[{"stream":{"app":%q,"cluster":%q},"values":%s}]}`, h.app, b.Cluster,
		oneLine(values)), nil
}

func checkLoki(_ context.Context, a httpsResponse, _ []Line) error {
	switch {
	case a.status == http.StatusBadRequest && bytes.Contains(a.body, []byte("too far behind")): // Loki has no error codes, so match the text
		return errLokiBehind
	// Loki returns 204 when it stores lines; status 260, for example, means that it dropped them
	case a.status/100 == 2 && a.status != http.StatusNoContent:
		return fmt.Errorf(
			"status %d, but Loki returns 204 when it stores lines; check option url and the tenant's limits", a.status)
	}
	return statusError(a.status)
}

// appName returns the value of Loki's "app" label for a batch. Heartbeats and test records get a
// different label than audit records.
func appName(b Batch) string {
	if len(b.Records) == 0 || b.Test {
		return "hizo-status"
	}
	return "hizo"
}
