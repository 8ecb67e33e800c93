package sink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

const (
	batchRecords = 500
	batchSize    = 256 << 10 // maximum size of a batch, in bytes of the records' text fields before encoding
	sendTimeout  = 3 * time.Minute
	// growAfter is the time after a timeout at which the batch size starts to increase again, even
	// if sending is still slow.
	growAfter    = 10 * time.Minute
	gapsInRecord = 100 // maximum number of skipped ranges that one sink.skip audit record lists
	maxResends   = 2   // how often an accepted record is sent again because of ErrLost
)

// Intervals of a worker, in seconds (units of Config.Second).
const (
	// saveEvery is the minimum time, in seconds, between two saves of the sink's cursor. It limits
	// each sink to 12 Raft log entries per minute.
	saveEvery      = 5
	heartbeatEvery = 60
	maxBackoff     = 60
	rewindBy       = 60 // after ErrLost, everything that was sent within this period is sent again
)

// worker sends audit records to one sink during one leadership term.
type worker struct {
	engine *Engine
	term   *cluster.Term
	sink   fsm.Sink
	stop   context.CancelFunc
	done   chan struct{}
	status atomic.Pointer[Status]

	// The following fields are used only by the worker's own goroutine.
	credential secret.Bytes
	sender     Sender
	// the current position in the audit log, and the last one saved in the replicated state
	cursor, saved fsm.SinkCursor
	savedAt       time.Time
	heartbeatAt   time.Time
	recent        []sentFrom // cursor positions of the batches sent in the last minute, oldest first
	// how far the new records, and the range to resend, had been sent at earlier losses (ErrLost)
	nextMarks, resendMarks lossMarks
	// ranges of skipped records that have not been reported in the audit log yet
	skipped []fsm.AuditSpan
	pace    pace
}

// pace adapts the batch size to the speed of the network link. A batch that times out is resent in
// full, so on a slow link a batch of fixed size might never be delivered. It also extends
// the timeout, because a slow receiver can take too long even for one record.
type pace struct {
	records   int       // maximum records in a batch; 0 means no limit besides batchRecords
	timedOut  time.Time // when the last batch timed out
	doublings int       // how often networkTimeout is doubled
}

func (p *pace) limit() int { return cmp.Or(p.records, batchRecords) }

func (p *pace) timeout() time.Duration { return networkTimeout << p.doublings }

// observe adjusts the batch size and the timeout based on how long a batch of n records took to
// send, and on whether it failed.
func (p *pace) observe(n int, took time.Duration, err error) {
	switch {
	case err != nil && took >= networkTimeout:
		p.records, p.timedOut, p.doublings = max(1, n/2), time.Now(), min(p.doublings+1, 2)
	case err == nil && (took < p.timeout()/3 || time.Since(p.timedOut) > growAfter):
		p.records = min(max(p.limit(), 2*n), batchRecords)
		if took < networkTimeout/3 {
			p.doublings = 0
		}
	}
}

// sentFrom is the cursor position before a batch was sent.
type sentFrom struct {
	fsm.SinkCursor
	at time.Time
}

// lossMarks holds the highest positions at which losses were reported. After each loss, the worker
// goes back, so the records below n of these positions have been sent n times.
type lossMarks [maxResends]uint64

// add records a loss at a position. It returns the position below which the records have been
// resent maxResends times.
func (m *lossMarks) add(at uint64) uint64 {
	for i := range m {
		m[i], at = max(m[i], at), min(m[i], at)
	}
	return at
}

func (w *worker) run(ctx context.Context) {
	defer func() {
		if w.sender != nil {
			// safe to ignore: the cursor advances only past records that Send has confirmed
			_ = w.sender.Close()
		}
		w.credential.Wipe()
	}()
	w.saved = w.term.Store().SinkCursor(w.sink.Name)
	w.cursor = w.saved
	w.seedRewindWindow()
	second := w.engine.cfg.Second
	for backOff := second; ctx.Err() == nil; {
		before := w.cursor
		more, err := w.step(ctx)
		if w.cursor != before { // the receiver accepts records, even if a later batch has failed
			backOff = second
		}
		if errors.Is(err, ErrLost) {
			w.rewind()
		}
		if err = errors.Join(err, w.saveCursor(ctx)); ctx.Err() != nil {
			return
		}
		w.publishStatus(err)
		pause := second / 4 // poll for new records, so that they accumulate into batches
		if err != nil {
			pause, backOff = backOff, min(2*backOff, maxBackoff*second)
		} else if backOff = second; more {
			continue
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// step sends up to three things: a batch of new records, a batch of records that must be resent,
// and the heartbeat if it is due. The `more` result reports whether further records are waiting.
func (w *worker) step(ctx context.Context) (more bool, err error) {
	if err := w.openSender(ctx); err != nil {
		return false, err
	}
	c := &w.cursor
	if stored := w.term.Store().SinkCursor(w.sink.Name); stored != w.saved {
		w.saved, c.ResendFrom, c.ResendTo = stored, stored.ResendFrom, stored.ResendTo
		w.resendMarks = lossMarks{}
	}
	before := *c
	more, err = w.advance(ctx, &c.Next, 0)
	if err == nil && c.ResendFrom < c.ResendTo {
		var rest bool
		if rest, err = w.advance(ctx, &c.ResendFrom, c.ResendTo); c.ResendFrom >= c.ResendTo {
			c.ResendFrom, c.ResendTo, w.savedAt = 0, 0, time.Time{}
		}
		more = more || rest
	}
	if *c != before {
		w.recent = slices.DeleteFunc(w.recent, func(s sentFrom) bool { return w.hasElapsed(s.at, rewindBy) })
		w.recent = append(w.recent, sentFrom{before, time.Now()})
	}
	// Send a heartbeat only if no records are waiting. After a heartbeat, Loki would reject waiting
	// records that are much older than the heartbeat.
	if _, ships := w.sender.(Shipper); err == nil && !ships && !more && w.hasElapsed(w.heartbeatAt, heartbeatEvery) {
		if err = w.heartbeat(ctx); errors.Is(err, errNoCheckpoint) {
			err = nil
		}
	}
	return more, err
}

// seedRewindWindow adds the audit records of the last minute to w.recent, the list of recently sent
// batches. The previous leader may have sent those records. If the receiver reports a loss
// (ErrLost), this worker must resend them too.
func (w *worker) seedRewindWindow() {
	store := w.term.Store()
	spans, err := store.AuditSpans(store.Time()-(rewindBy*w.engine.cfg.Second).Milliseconds(), 0)
	if err == nil && len(spans) > 0 {
		w.recent = []sentFrom{{fsm.SinkCursor{Next: max(spans[0].From, w.sink.From)}, time.Now()}}
	}
}

// rewind moves the cursor back, to resend everything that was sent in the last minute. It leaves
// out the records that were already resent maxResends times. Otherwise, a receiver that fails after
// every few batches would get the same records forever.
func (w *worker) rewind() {
	c, before := &w.cursor, w.cursor
	for _, sent := range w.recent {
		c.Next = min(c.Next, sent.Next)
		if c.ResendTo == 0 {
			c.ResendFrom, c.ResendTo = sent.ResendFrom, sent.ResendTo
		} else if sent.ResendTo != 0 {
			c.ResendFrom, c.ResendTo = min(c.ResendFrom, sent.ResendFrom), max(c.ResendTo, sent.ResendTo)
		}
	}
	if before.ResendTo == 0 { // the range is complete, or there was none
		before.ResendFrom = c.ResendTo
	}
	c.Next = max(c.Next, w.nextMarks.add(before.Next))
	if c.ResendFrom = max(c.ResendFrom, w.resendMarks.add(before.ResendFrom)); c.ResendFrom >= c.ResendTo {
		c.ResendFrom, c.ResendTo = 0, 0
	}
	w.recent, w.savedAt = nil, time.Time{}
}

func (w *worker) hasElapsed(since time.Time, seconds int) bool {
	return time.Since(since) >= time.Duration(seconds)*w.engine.cfg.Second
}

func (w *worker) openSender(ctx context.Context) (err error) {
	if w.sender != nil {
		return nil
	}
	if len(w.credential.Reveal()) == 0 {
		if w.credential, err = OpenCredential(ctx, w.term, w.sink); err != nil {
			return err
		}
	}
	w.sender, err = w.engine.sender(w.sink, w.credential, w.term)
	return err
}

// advance sends one batch starting at *next, and moves *next past the records that the receiver
// accepted. The `until` argument is the end of a range to resend, or 0 for new records.
func (w *worker) advance(ctx context.Context, next *uint64, until uint64) (more bool, err error) {
	first, end := w.term.Store().AuditFirst(), until
	if until == 0 {
		end = w.term.Store().AuditSize()
	}
	shipper, ships := w.sender.(Shipper)
	if first = min(first, end); *next < first {
		// Some records were pruned before this sink sent them, so report them as skipped. That does
		// not apply to a new sink (*next == 0), which never needed those records. It also does not
		// apply to an archive, which stored them before they were pruned.
		if *next > 0 && !w.sink.Archive {
			w.skip(*next, first)
		}
		*next = first
		return true, nil
	}
	if ships {
		reached, err := shipper.Ship(ctx, *next, until)
		more, *next = reached > *next, max(reached, *next)
		return more, err
	}
	records, err := w.readBatch(*next, min(end, *next+uint64(w.pace.limit())))
	if err != nil || len(records) == 0 {
		return false, err
	}
	err = w.deliver(ctx, records, next)
	return *next < end, err
}

func (w *worker) readBatch(from, to uint64) (records []Record, err error) {
	keys, err := w.term.Keyring()
	if err != nil || from >= to {
		return nil, err
	}
	size := 0
	for r, err := range w.term.Store().AuditRecords(from, to) {
		if err != nil {
			return nil, err
		}
		expanded := r.Expand()
		for _, r := range expanded {
			size += len(r.Principal) + len(r.Resource) + len(r.Detail) + len(r.Private)
		}
		if len(records) > 0 && (size > batchSize || len(records)+len(expanded) > batchRecords) {
			break
		}
		for _, r := range expanded {
			record := Record{AuditRecord: r}
			if w.sink.Private {
				if record.Part, err = w.engine.cfg.OpenPrivate(keys, r); errors.Is(err, keyring.ErrClosed) {
					return nil, err
				} else if err != nil {
					record.Part.Claims = map[string]string{"sealed-part": "unreadable"}
				}
			}
			records = append(records, record)
		}
	}
	return records, nil
}

// deliver sends records in order. If the receiver rejects a batch, deliver bisects the batch to
// find the rejected record. Before skipping that record, it sends a heartbeat to confirm that the
// receiver accepts other data, and then tries the record once more.
//
// An audit record may have several parts. Each part can be skipped separately, but *next moves past
// the record only after its last part.
func (w *worker) deliver(ctx context.Context, records []Record, next *uint64) error {
	pass := func(n int) {
		if *next, records = records[n-1].Seq+1, records[n:]; len(records) > 0 {
			*next = records[0].Seq
		}
	}
	skippedTo := uint64(0)
	for n, probed := len(records), false; len(records) > 0; {
		n = min(n, len(records), w.pace.limit())
		b := w.batch()
		b.Records = records[:n]
		began := time.Now()
		err := w.send(ctx, b)
		w.pace.observe(n, time.Since(began), err)
		switch {
		case err == nil:
			pass(n)
			n, probed = 2*n, false
		case !errors.Is(err, ErrRejected):
			return err
		case n > 1:
			n /= 2
		case !probed:
			if probed = w.heartbeat(ctx) == nil; !probed {
				return err
			}
		default:
			if len(w.skipped) == 0 {
				w.engine.log.Warn("a sink skips a rejected record", "sink", w.sink.Name, "sequence", *next, "error",
					redactError(err, w.credential))
			}
			if records[0].Action == ActionSkip {
				// Count the skipped record, but do not write an audit record about the skip. The
				// receiver could reject that new audit record too, which would cause an endless
				// loop.
				w.cursor.Skipped++
			} else if skippedTo <= *next { // report a record once, even if several of its parts are rejected
				skippedTo = *next + 1
				w.skip(*next, skippedTo)
			}
			pass(1)
			probed = false
		}
	}
	return nil
}

func (w *worker) skip(from, to uint64) {
	w.cursor.Skipped += to - from
	if last := len(w.skipped) - 1; last >= 0 && w.skipped[last].To == from {
		w.skipped[last].To = to
		return
	}
	w.skipped = append(w.skipped, fsm.AuditSpan{From: from, To: to})
}

var errNoCheckpoint = errors.New("no checkpoint has been signed yet")

// heartbeat sends the newest checkpoint of the audit log, which lets the receiver detect whether it
// is missing the latest records.
func (w *worker) heartbeat(ctx context.Context) error {
	checkpoint, ok := w.term.Store().LatestCheckpoint()
	if !ok {
		return errNoCheckpoint
	}
	b := w.batch()
	b.Checkpoint, b.Time = &checkpoint, w.term.Now().UnixMilli()
	if err := w.send(ctx, b); err != nil {
		return err
	}
	w.heartbeatAt = time.Now()
	return nil
}

func (w *worker) batch() Batch {
	cl, _ := w.term.Store().Cluster()
	return emptyBatch(cl)
}

func (w *worker) send(ctx context.Context, b Batch) error {
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, timeoutKey{}, w.pace.timeout()), sendTimeout)
	defer cancel()
	return w.sender.Send(ctx, b)
}

// saveCursor saves the cursor in the replicated state if it has moved, at most once every saveEvery
// seconds. It first reports any skipped records in the audit log.
func (w *worker) saveCursor(ctx context.Context) error {
	if w.cursor == w.saved || !w.hasElapsed(w.savedAt, saveEvery) {
		return nil
	}
	for gaps := range slices.Chunk(w.skipped, gapsInRecord) {
		var ranges []string
		for _, gap := range gaps {
			ranges = append(ranges, fmt.Sprintf("%d-%d", gap.From, gap.To-1))
		}
		if _, err := w.term.Propose(ctx, nil, fsm.Audit{
			Action: ActionSkip, Resource: fsm.ObjSink(w.sink.Name), Decision: fsm.Allowed,
			Detail: "records " + strings.Join(ranges, " "),
		}); err != nil {
			return fmt.Errorf("record what was skipped: %w", err)
		}
		w.skipped = w.skipped[len(gaps):]
	}
	result, err := w.term.Propose(ctx, &fsm.SinkAdvance{Name: w.sink.Name, ID: w.sink.ID, Old: w.saved, New: w.cursor})
	switch {
	case err == nil:
		w.saved, w.savedAt = w.cursor, time.Now()
	// A conflict is not an error. It means that a user requested a resend, and the next call to
	// w.step loads that request.
	case result.Code != fsm.CodeConflict:
		return fmt.Errorf("save the cursor: %w", err)
	}
	return nil
}

// publishStatus updates the status that Engine.Statuses returns, and logs when the sink starts
// failing or recovers.
func (w *worker) publishStatus(err error) {
	before, now := w.status.Load(), &Status{Cursor: w.cursor}
	switch {
	case err != nil:
		now.Error, now.FailingSince = redactError(err, w.credential).Error(), before.FailingSince
		if before.Error == "" {
			now.FailingSince = w.term.Now().UnixMilli()
			w.engine.log.Error("an audit sink fails, and is tried again: hizo audit sink status", "sink", w.sink.Name,
				"error", now.Error)
		}
	case before.Error != "":
		w.engine.log.Info("an audit sink works again", "sink", w.sink.Name)
	}
	w.status.Store(now)
}
