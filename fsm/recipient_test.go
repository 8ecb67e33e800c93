package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/fsm"
)

var (
	currentDB = fsm.Ref{Vault: "ml", Path: "db"}
	firstDB   = fsm.Ref{Vault: "ml", Path: "db", Version: 1}
)

// newListed returns a fixture for recipient tests, with no rotation configured.
func newListed(t *testing.T) *rotated {
	return &rotated{newFixture(t)}
}

// schedule configures a rotation that has no grace period and waits one second for consumers.
func (w *rotated) schedule() {
	w.ok(w.do(&fsm.RotationSet{Rotation: fsm.Rotation{
		Vault: "ml", Path: "db", Target: "generated", Every: 86_400_000, Wait: true, Deadline: 1000,
	}}))
}

func (w *rotated) deliver(principal string, d fsm.Delivery, refs ...fsm.Ref) fsm.Command {
	c := w.Read(principal, refs...)
	d.Injection.Refs = refs
	c.Body = &d
	return c
}

// finish completes a rotation attempt whose new version is already current. It returns the Detail
// text of the attempt's record in the rotation history.
func (w *rotated) finish() string {
	w.t.Helper()
	w.ok(w.advance(4, 5), w.advance(5, 7))
	history := w.s.RotationHistory("ml", "db")
	return history[len(history)-1].Detail
}

func TestRecipientsAreNamed(t *testing.T) {
	w := newListed(t)
	w.ok(w.deliver("workload/ml/early", fsm.Delivery{}, currentDB))
	w.schedule()
	set := w.s.Time()
	w.later(5000)
	first := w.want(fsm.CodeOK, w.deliver("workload/ml/train", fsm.Delivery{}, currentDB, currentDB)).Time
	w.later(5000)
	w.schedule() // rescheduling leaves the recipient list unchanged
	last := w.want(fsm.CodeOK, w.deliver("workload/ml/train", fsm.Delivery{}, currentDB)).Time
	w.ok(w.deliver("workload/ml/watching", fsm.Delivery{Consumer: true}, currentDB))
	w.apply(w.deliver("workload/ml/rejected", fsm.Delivery{}, currentDB, fsm.Ref{Vault: "ml", Path: "missing"}))
	want := []fsm.Recipient{{Principal: "workload/ml/train", Version: 1, Count: 2, First: first, Last: last}}
	if got := w.s.Recipients("ml", "db").Current; got.Since != set || !slices.Equal(got.Entries, want) {
		t.Errorf("got %+v, want %+v since %d", got, want, set)
	}
	w.toPromoted()
	w.ok(w.deliver("workload/ml/pinned", fsm.Delivery{Consumer: true}, firstDB))
	if got := w.finish(); got != "no consumer is left to wait for; given the old value, end unknown: workload/ml/train, workload/ml/pinned" {
		t.Errorf("the history says %q", got)
	}
	w.ok(w.stage(3), w.advance(1, 2), w.advance(2, 3), w.advance(3, 4),
		w.deliver("workload/ml/late", fsm.Delivery{}, currentDB))
	if got := w.finish(); got != "all consumers have moved" {
		t.Errorf("nobody was given version 2, and the history says %q", got)
	}
}

func TestRecipientsBeforeTheRotationAreUnknown(t *testing.T) {
	w := newListed(t)
	w.schedule()
	w.toPromoted()
	if got := w.finish(); !strings.Contains(got, "; other runs before 20") {
		t.Errorf("the history says %q", got)
	}
}

func TestStaleConsumersAreRecipients(t *testing.T) {
	for _, silence := range []int64{10_000, 10_000 + fsm.ConsumerRetention.Milliseconds()} {
		w := newListed(t)
		w.schedule()
		w.ok(w.do(&fsm.ConsumerPut{ID: "job", TTL: 10_000, Uses: []fsm.Use{{Vault: "ml", Path: "db", Version: 1}}}))
		w.later(silence)
		w.toPromoted()
		if got := w.s.Recipients("ml", "db").Old.Entries; len(got) != 1 || got[0].Count != 1 {
			t.Errorf("after %d ms: %+v", silence, got)
		}
		if got := w.finish(); !strings.HasSuffix(got, "end unknown: user/alice") {
			t.Errorf("after %d ms the history says %q", silence, got)
		}
	}
}

// A job may receive a value with a promise that it stays valid until a given time. A rotation
// honors that promise regardless of its grace period and deadline. That holds even if the promise
// was made before the rotation was configured, or if the list of recipients is full.
func TestRecipientsKeepTheirEndDates(t *testing.T) {
	w := newListed(t)
	hour := fsm.MaxLifetime.Milliseconds()
	w.want(fsm.CodeInvalid, w.deliver("workload/ml/train", fsm.Delivery{Lifetime: hour + 1}, currentDB))
	w.want(fsm.CodeInvalid, w.deliver("workload/ml/train", fsm.Delivery{Lifetime: hour}, firstDB))
	for i := range 2 * fsm.MaxRecipients {
		w.ok(w.deliver(fmt.Sprint("workload/ml/w", i), fsm.Delivery{Lifetime: 1000}, currentDB))
	}
	ends := w.want(fsm.CodeOK, w.deliver("workload/ml/train", fsm.Delivery{Lifetime: hour}, currentDB)).Time + hour +
		60_000
	// a shorter lifetime does not shorten the expiry that was promised earlier
	w.ok(w.deliver("workload/ml/train", fsm.Delivery{Lifetime: 1000}, currentDB))
	if got := w.s.Recipients("ml", "db").Current.Entries; len(got) != 5 || got[4].Count != 2*fsm.MaxRecipients-2 {
		t.Fatalf("the list: %+v", got)
	}
	w.later(5000)
	w.schedule()
	w.toPromoted()
	w.ok(w.deliver("workload/ml/train", fsm.Delivery{Lifetime: hour}, currentDB)) // delivers the new value
	if got := w.s.PromisedUntil(new(w.rotation())); got != ends {
		t.Errorf("promised until %d, want %d", got, ends)
	}
	w.later(ends - w.s.Time() - 100)
	w.want(fsm.CodeSuperseded, w.advance(4, 5))
	w.later(100)
	if got := w.finish(); !strings.HasSuffix(got, "the last lifetime has expired") {
		t.Errorf("the history says %q", got)
	}
}

// Lists of recipients are not subject to a quota, so only a secret with a rotation may have a long
// list. Deleting the rotation must shorten the list.
func TestDeletingARotationShortensTheRecipients(t *testing.T) {
	w := newListed(t)
	w.schedule()
	for i := range fsm.MaxRecipients + 2 {
		w.ok(w.deliver(fmt.Sprint("workload/ml/w", i), fsm.Delivery{Lifetime: 1000}, currentDB))
	}
	long := w.s.Recipients("ml", "db").Current.Entries
	if len(long) != fsm.MaxRecipients+1 || long[fsm.MaxRecipients].Count != 2 {
		t.Fatalf("with a rotation: %+v", long)
	}
	w.ok(w.do(&fsm.RotationDelete{Vault: "ml", Path: "db"}))
	short := w.s.Recipients("ml", "db").Current.Entries
	if len(short) != 5 || short[4].Count != fsm.MaxRecipients-2 || short[4].Until != long[fsm.MaxRecipients].Until {
		t.Errorf("without a rotation: %+v", short)
	}
}

// Identical Requester objects are stored only once. They count against the quota of the reader's
// vault, and they expire. A full quota must never make a read fail.
func TestRequestersAreBounded(t *testing.T) {
	w := &rotated{newQuotaFixture(t)}
	w.ok(w.Put("ml", "other", 1), w.do(&fsm.Delegation{Vault: "a", Quota: 1}),
		w.do(&fsm.Share{ShareName: fsm.ShareName{Vault: "ml", With: "a", Kind: fsm.ShareVault}}))
	giver := w.s.Usage("ml")
	read := func(addr string) {
		r := &fsm.Requester{Login: fsm.Token{Principal: "workload/a/w"}, Addr: addr}
		w.ok(w.deliver("workload/a/w", fsm.Delivery{Lifetime: 60_000, Requester: r}, currentDB,
			fsm.Ref{Vault: "ml", Path: "other"}))
	}
	used := func() int64 { return w.s.Usage("a").Used[fsm.LimitLogins] }
	read("10.0.0.1")
	read("10.0.0.1")
	var addrs []string
	for _, r := range w.s.Holds() {
		addrs = append(addrs, r.Addr)
	}
	if used() != 1 || w.s.Usage("ml") != giver || !slices.Equal(addrs, []string{"10.0.0.1", "10.0.0.1"}) {
		t.Errorf("the reader uses %d and the giver %v, for the holds of %v", used(), w.s.Usage("ml"), addrs)
	}
	w.addUsage("a", fsm.LimitLogins, fsm.LimitLogins.Max(1))
	read("10.0.0.2")
	w.addUsage("a", fsm.LimitLogins, -fsm.LimitLogins.Max(1))
	if used() != 1 {
		t.Errorf("%d requesters after a read in a full vault", used())
	}
	w.later((fsm.MaxLifetime + fsm.LifetimeMargin).Milliseconds())
	if used() != 0 {
		t.Errorf("%d requesters have not expired", used())
	}
}

// Removing a share cancels every expiry that the receiving vault has declared, and no other.
func TestFormerRecipientsDelayNoRotation(t *testing.T) {
	for name, tt := range map[string]struct {
		rotates, full bool
		readers       int
	}{
		"one reader":               {rotates: true, readers: 1},
		"no room for a requester":  {rotates: true, full: true, readers: 1},
		"overflow":                 {rotates: true, readers: fsm.MaxRecipients + 2},
		"overflow before rotating": {readers: 6},
	} {
		t.Run(name, func(t *testing.T) {
			w := &rotated{newQuotaFixture(t)}
			share := fsm.ShareName{Vault: "ml", With: "a", Kind: fsm.ShareSecret, Name: "db"}
			w.ok(w.do(&fsm.Delegation{Vault: "a", Quota: 1}), w.do(&fsm.Share{ShareName: share}))
			// read returns the time until which a rotation must wait for this read.
			read := func(principal, pipeline string, lifetime int64) int64 {
				r := &fsm.Requester{Login: fsm.Token{Principal: principal}, Pipeline: pipeline}
				got := w.want(fsm.CodeOK, w.deliver(principal, fsm.Delivery{Lifetime: lifetime, Requester: r}, currentDB))
				return got.Time + lifetime + fsm.LifetimeMargin.Milliseconds()
			}
			check := func(want int64) {
				t.Helper()
				review := &fsm.AccessReview{}
				for h, requester := range w.s.Holds() {
					if requester == nil {
						review.Holds = append(review.Holds, h)
					}
				}
				w.ok(w.do(review))
				if got := w.s.PromisedUntil(new(w.rotation())); got != want {
					t.Errorf("promised until %d, want %d", got, want)
				}
			}
			if tt.rotates {
				w.schedule()
			}
			var used int64
			if tt.full {
				used = fsm.LimitLogins.Max(1)
			}
			w.addUsage("a", fsm.LimitLogins, used)
			hour := fsm.MaxLifetime.Milliseconds()
			for i := range tt.readers {
				read(fmt.Sprint("workload/a/w", i), "", hour)
			}
			foreign, own := read("user/uma", "a/p", hour), read("user/uma", "ml/p", hour/2)
			w.addUsage("a", fsm.LimitLogins, -used)
			w.schedule()
			w.toPromoted()
			check(foreign)
			w.ok(w.do(&fsm.ShareRemove{ShareName: share}))
			check(own)
		})
	}
}
