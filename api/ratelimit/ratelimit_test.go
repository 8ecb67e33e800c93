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
