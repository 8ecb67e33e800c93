package sink

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/google/uuid"
)

const (
	hecAckTimeout = 2 * time.Minute // an unacknowledged batch is resent after this long
	// hecRejectedAfter is how long a batch that gets HTTP status 500 is retried before it is
	// treated as rejected. The status alone is ambiguous: Splunk returns 500 both for a temporarily
	// full queue and for data that it will never accept.
	hecRejectedAfter = 5 * time.Minute
	hecPath          = "/services/collector"
)

type splunkSender struct {
	httpsSender
	// failing maps Line.ID to the time when the line first got HTTP status 500. The time is tracked
	// per line, not per batch, so that splitting a batch does not restart the hecRejectedAfter
	// period.
	failing map[string]time.Time
}

// NewSplunk returns a sender for Splunk's HTTP Event Collector. Its options are url, ca, cert, user
// and index.
func NewSplunk(s Settings) (Sender, error) {
	h := &splunkSender{failing: map[string]time.Time{}}
	err := h.configure(s, httpsProtocol{
		path: hecPath + "/event", contentType: "application/json", scheme: "Splunk", options: []string{"index"},
		encode: h.encode, check: h.check,
	})
	if err != nil {
		return nil, err
	}
	h.header.Set("X-Splunk-Request-Channel", uuid.NewString())
	return h, nil
}

func (h *splunkSender) encode(b Batch, lines []Line) (body []byte, _ error) {
	fields := fmt.Sprintf(`"host":"hizo-%.8s","source":"hizo","sourcetype":"hizo:audit"`, b.Cluster)
	if index := h.options["index"]; index != "" {
		fields += `,"index":` + string(oneLine(index))
	}
	for _, l := range lines {
		body = fmt.Appendf(body, `{"time":%d.%03d,%s,"event":%s}`+"\n", l.Time.Unix(), l.Time.Nanosecond()/1e6,
			fields, l.Text)
	}
	return body, nil
}

func (h *splunkSender) check(ctx context.Context, a httpsResponse, lines []Line) error {
	if a.status == http.StatusInternalServerError && h.failsForLong(lines) {
		return fmt.Errorf("%w with status 500 for five minutes", ErrRejected)
	}
	var response struct {
		Code  *int
		AckID *uint64
	}
	known := json.Unmarshal(a.body, &response) == nil && response.Code != nil
	switch err := statusError(a.status); {
	case err != nil && known:
		return fmt.Errorf("%w (HEC code %d)", err, *response.Code)
	case err != nil:
		return err
	case !known:
		return unexpectedResponse("an HTTP Event Collector")
	}
	for _, l := range lines {
		delete(h.failing, l.ID)
	}
	if response.AckID == nil {
		return nil
	}
	return h.awaitAck(ctx, *response.AckID)
}

// failsForLong records that the lines got HTTP status 500. It reports whether lines[0] has been
// failing for at least hecRejectedAfter.
func (h *splunkSender) failsForLong(lines []Line) bool {
	if len(h.failing) > 10_000 { // bound the map: entries for skipped records and heartbeats are not deleted elsewhere
		clear(h.failing)
	}
	for _, l := range lines {
		if _, ok := h.failing[l.ID]; !ok {
			h.failing[l.ID] = time.Now()
		}
	}
	return len(lines) > 0 && time.Since(h.failing[lines[0].ID]) >= hecRejectedAfter
}

// awaitAck polls until the receiver has indexed a batch. The receiver reports each acknowledgment
// only once.
func (h *splunkSender) awaitAck(ctx context.Context, id uint64) error {
	ctx, cancel := context.WithTimeout(ctx, hecAckTimeout)
	defer cancel()
	to := *h.url
	prefix, _, _ := strings.Cut(to.Path, hecPath)
	to.Path = prefix + hecPath + "/ack"
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, 5*time.Second) {
		a, err := h.post(ctx, &to, fmt.Appendf(nil, `{"acks":[%d]}`, id))
		// Keep polling a busy receiver. It has the batch, so sending that again would duplicate it.
		busy := err != nil || a.status == http.StatusTooManyRequests || a.status >= http.StatusInternalServerError
		var response struct{ Acks map[uint64]bool }
		if !busy && (a.status != http.StatusOK || json.Unmarshal(a.body, &response) != nil) {
			return fmt.Errorf("%s gives no acknowledgements (status %d)", to.Path, a.status)
		}
		if response.Acks[id] {
			return nil
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return errors.New("the receiver has accepted the batch, but has not acknowledged it in time")
		}
	}
}
