package ratelimit

import (
	"testing"
	"time"

	"github.com/hizo/hizo/transport/limit"
)

// With the default rates, an unprivileged principal adds fewer than 28,000 audit records per day.
// The principal in this test last used a permission an hour before the start, and tries to cause
// every kind of record once per second.
func TestRecordsOfAnUnprivilegedPrincipalPerDay(t *testing.T) {
	p, begin := New(Config{}, limit.NewKnownNetworks(nil)).Principal("user/bob"), time.Now()
	p.MarkPrivileged(begin.Add(-time.Hour))
	records := 0
	for second := range 86_400 {
		now := begin.Add(time.Duration(second) * time.Second)
		for _, allowed := range []bool{p.AllowSelfService(now) == nil, p.AllowDenial(now, 1) == nil, p.MayAuditCount(now)} {
			if allowed {
				records++
			}
		}
	}
	if records >= 28_000 {
		t.Errorf("%d records", records)
	}
}

// Small calls keep a vault's bucket low. A large call must get its turn, and pay its whole cost.
func TestSmallCallsDoNotStarveLargeCalls(t *testing.T) {
	for _, job := range []bool{false, true} {
		l, now := New(Config{Vault: limit.Rate{Every: time.Second, Burst: 100}}, limit.NewKnownNetworks(nil)), time.Now()
		allow := func(n int) bool { return l.AllowVaultRequest("a", 100, n, job, now) == nil }
		for range 100 {
			allow(1)
		}
		if now = now.Add(time.Second); !allow(8) {
			t.Errorf("job %v: the large call was rejected", job)
		}
		if job && l.AllowVaultRequest("a", 100, 1, false, now) != nil {
			t.Error("the job has left no token for users")
		} else if job {
			now = now.Add(time.Second) // refills the user's token
		}
		if now = now.Add(7 * time.Second); allow(1) {
			t.Errorf("job %v: the large call was not charged in full", job)
		}
		if now = now.Add(time.Second); !allow(1) {
			t.Errorf("job %v: the large call was charged too much", job)
		}
	}
}
