package ratelimit

import (
	"testing"
	"time"

	"github.com/hizo/hizo/transport/limit"
)

// With the default rates, a principal that tries every kind of record each second for a day, and
// whose last use of a permission was an hour before, adds fewer than 28,000 records to the log.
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
