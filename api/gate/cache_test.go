package gate

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

func liveHeap() int {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// text returns a string of n bytes that differs for each i.
func text(i, n int) string {
	s := fmt.Sprint(i)
	return strings.Repeat("x", n-len(s)) + s
}

// The test overfills each cache, and checks that its heap usage stays within the limit documented
// in docs/reference/limits.md.
func TestTablesAreBoundedInBytes_Slow(t *testing.T) {
	principal := func(i int) string { return "workload/" + text(i, 64) + "/" + text(i, 64) }
	addr := func(i int) netip.Addr {
		return netip.AddrFrom16([16]byte{0x20, 1, 0xff, byte(i >> 16), byte(i >> 8), byte(i)})
	}
	reads := func(i int) []fsm.Read {
		return []fsm.Read{{Object: text(i, 70)}, {Object: principal(i)}, {Object: principal(i)}}
	}
	fillCallers := func(claims int) func(int) {
		cs := &callers{limit: callersBytes}
		return func(i int) {
			c := &Caller{Name: principal(i), reads: reads(i), Claims: make(map[string]string)}
			c.limits = ratelimit.New(ratelimit.Config{}, nil).Principal("")
			for n := range claims {
				c.Claims[text(n, 15)] = text(i, 241)
			}
			cs.put(sha256.Sum256([]byte(c.Name)), c)
		}
	}
	verdicts := func(path, detail int) func(int) {
		p := newPolicies()
		return func(i int) {
			k := verdictKey{
				resource: policy.Secret("ml", text(i, path)), name: "ml/" + text(i, path), detail: text(i, detail),
			}
			p.cacheVerdict(k, &verdict{
				reads: reads(i), audit: fsm.Audit{Resource: k.name, Detail: k.detail},
				bind: envelope.AuditBind(principal(i), "reveal", k.name),
			})
		}
	}
	fields := &cache[fieldName, fieldName]{limit: fieldNamesBytes}
	known := limit.NewKnownNetworks(nil)
	rates, budget := ratelimit.New(ratelimit.Config{}, known), limit.NewBudget(time.Second, known)
	f := &auditThrottle{pending: make(map[countKey]*tally)}
	attempts := limit.NewLimiter(limit.LimiterConfig{Total: limit.Rate{Every: time.Microsecond, Burst: 1 << 30}}, known)
	for _, tc := range []struct {
		name         string
		mib, entries int
		add          func(i int)
	}{
		{"small callers", 32, 30_000, fillCallers(1)},
		{"large callers", 32, 4000, fillCallers(32)},
		{"small verdicts", 32, 50_000, verdicts(8, 8)},
		{"large verdicts", 32, 12_000, verdicts(name.MaxPath, 1024)},
		{"names of fields", 4, 30_000, func(i int) {
			f := fieldName{text(i, 8), text(i, 8), text(i, 8)}
			fields.put(f, f)
		}},
		{"rates of principals", 10, 40_000, func(i int) { rates.Principal(principal(i)) }},
		{"counts of rejections", 8, 30_000, func(i int) {
			f.count(countKey{principal: principal(i / maxExamples)}, addr(i), text(i, name.MaxVault+1+name.MaxPath))
		}},
		{"attempts", 24, 25_000, func(i int) { attempts.Allow(addr(i), principal(i)) }},
		{"debts", 2, 40_000, func(i int) { budget.Charge(addr(i), time.Second) }},
		{"knownNetworks", 4, 80_000, func(i int) { known.Add(addr(i)) }},
	} {
		before, most := liveHeap(), 0
		for i := range tc.entries {
			if tc.add(i); (i+1)%(tc.entries/5) == 0 {
				most = max(most, liveHeap()-before)
			}
		}
		t.Logf("%s: %d KiB", tc.name, most>>10)
		if most > tc.mib<<20 {
			t.Errorf("%s hold more than %d MiB", tc.name, tc.mib)
		}
	}
}

func TestVerdictOfOlderPoliciesIsNotKept(t *testing.T) {
	p := newPolicies()
	p.set = new(policy.Set)
	if p.cacheVerdict(verdictKey{}, &verdict{set: new(policy.Set)}); p.verdicts.get(verdictKey{}) != nil {
		t.Error("a verdict of older policies is kept")
	}
	if p.cacheVerdict(verdictKey{}, &verdict{set: p.set}); p.verdicts.get(verdictKey{}) == nil {
		t.Error("a verdict of the current policies is not kept")
	}
}
