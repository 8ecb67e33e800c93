package limit

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"
)

type clock struct{ now time.Time }

func newLimiter(c LimiterConfig) (*Limiter, *clock) {
	k := &clock{now: time.Unix(1_700_000_000, 0)}
	c.Now = func() time.Time { return k.now }
	return NewLimiter(c, NewKnownNetworks(c.Now)), k
}

func user(s string) string { return "user/" + s }

var (
	home    = netip.MustParseAddr("192.0.2.1")
	roomy   = Rate{Every: time.Millisecond, Burst: 1 << 20}
	address = Rate{Every: time.Second, Burst: 3}
	account = Rate{Every: 10 * time.Second, Burst: 2}
)

func attempts(l *Limiter, n int, addr netip.Addr, who string) (ok int, last Verdict) {
	for range n {
		if last = l.Allow(addr, who); last.OK {
			ok++
		}
	}
	return ok, last
}

func TestLimitByAddress(t *testing.T) {
	l, k := newLimiter(LimiterConfig{Address: address, Account: roomy, Total: roomy})
	ok, v := attempts(l, 10, home, "")
	if ok != 3 || v.By != ByAddress || v.RetryAfter <= 0 || v.RetryAfter > time.Second {
		t.Errorf("%d passed, then %+v", ok, v)
	}
	if ok, _ := attempts(l, 3, netip.MustParseAddr("192.0.2.2"), ""); ok != 3 {
		t.Error("another address is limited as well")
	}
	k.now = k.now.Add(v.RetryAfter)
	if ok, v := attempts(l, 2, home, ""); ok != 1 {
		t.Errorf("after the wait %d passed, then %+v", ok, v)
	}
}

func TestLimitByAccountFromEverywhere(t *testing.T) {
	l, k := newLimiter(LimiterConfig{Address: roomy, Account: account, Total: roomy})
	passed := 0
	for i := range 50 {
		v := l.Allow(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}), user("alice"))
		if v.OK {
			passed++
		} else if v.By != ByAccount {
			t.Errorf("%+v", v)
		}
	}
	if passed != 2 {
		t.Errorf("%d passed", passed)
	}
	if !l.Allow(home, user("bob")).OK || !l.Allow(home, "workload/alice").OK {
		t.Error("another account is limited as well")
	}
	k.now = k.now.Add(10 * time.Second)
	if ok, _ := attempts(l, 5, home, user("alice")); ok != 1 {
		t.Errorf("after 10 s %d passed", ok)
	}
}

// An attempt that a per-address bucket rejects takes no token from the overall bucket. An attempt
// that the overall bucket rejects takes no token from an account's bucket.
func TestOneAttackerCannotExhaustTheTotal(t *testing.T) {
	l, _ := newLimiter(LimiterConfig{Address: address, Account: account, Total: Rate{Every: time.Hour, Burst: 10}})
	attempts(l, 1000, home, user("alice")) // 2 attempts pass, using 2 of the 5 overall tokens
	for i, want := range []bool{true, true, true, false} {
		who := user(fmt.Sprintf("u%d", i))
		if v := l.Allow(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}), who); v.OK != want || !want && v.By != ByTotal {
			t.Errorf("attempt %d: %+v", i, v)
		}
	}
	for i := range 20 {
		l.Allow(netip.AddrFrom4([4]byte{10, 0, 1, byte(i)}), user("bob"))
	}
	if l.accounts.byKey[key{name: "user/bob"}] != nil {
		t.Error("bob's account was drained by what the total stopped")
	}
}

func TestOneClientsAddresses(t *testing.T) {
	l, _ := newLimiter(LimiterConfig{Address: address, Account: roomy, Total: roomy})
	passed := 0
	for i := range 20 {
		a := netip.MustParseAddr("2001:db8:1:2::").As16()
		a[15] = byte(i)
		if l.Allow(netip.AddrFrom16(a), "").OK {
			passed++
		}
	}
	if passed != 3 {
		t.Errorf("addresses of one /64: %d passed", passed)
	}
	if !l.Allow(netip.MustParseAddr("2001:db8:1:3::1"), "").OK {
		t.Error("another /64 is limited as well")
	}
	attempts(l, 3, home, "")
	for _, same := range []netip.Addr{netip.AddrFrom16(home.As16()), netip.MustParseAddr("::ffff:192.0.2.1")} {
		if l.Allow(same, "").OK {
			t.Errorf("%v is not taken for %v", same, home)
		}
	}
	if ok, _ := attempts(l, 10, netip.Addr{}, ""); ok != 3 {
		t.Errorf("without an address %d passed", ok)
	}
}

// Neither a /56, a /48, nor four addresses can exhaust the overall limit. Even a larger attack does
// not affect a client that has recently logged in.
func TestOneNetworkCannotExhaustLogins(t *testing.T) {
	l, k := newLimiter(LimiterConfig{Address: Rate{Every: 100 * time.Millisecond, Burst: 60}})
	l.known.Add(home)
	v6 := func(nets, second int) (list []netip.Addr) {
		for i := range nets {
			list = append(list, netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0, 1, byte(i >> 8 * second), byte(i)}))
		}
		return list
	}
	for what, from := range map[string][]netip.Addr{
		"a /56": v6(256, 1), "a /48": v6(4096, 1), "four addresses": {
			addr("10.0.0.1"), addr("10.0.0.2"), addr("10.0.0.3"), addr("10.0.0.4"),
		},
	} {
		k.now = k.now.Add(time.Hour)
		passed := 0
		for i := range 60 { // 60 steps simulate six seconds
			for j := range 100 * 10 {
				l.Allow(from[(i*1000+j)%len(from)], "")
			}
			if l.Allow(netip.AddrFrom4([4]byte{192, 0, 3, byte(i)}), "").OK {
				passed++
			}
			k.now = k.now.Add(100 * time.Millisecond)
		}
		if passed != 60 {
			t.Errorf("%s: %d of 60 logins from elsewhere passed", what, passed)
		}
	}
	for i := range 4096 { // many unknown networks exhaust their half of the overall limit
		l.Allow(netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}), "")
	}
	if v := l.Allow(addr("192.0.2.7"), ""); v.By != ByTotal {
		t.Errorf("one more unknown network: %+v", v)
	}
	if ok, v := attempts(l, 50, home, ""); ok != 50 {
		t.Errorf("a client that has logged in: %d of 50 passed, %+v", ok, v)
	}
}

// Every rejected attempt is counted, and Drain reports it exactly once.
func TestFloodIsOneCount(t *testing.T) {
	l, k := newLimiter(LimiterConfig{Address: address, Account: account, Total: roomy})
	start := k.now
	attempts(l, 100, home, user("alice")) // 2 attempts pass; the account limit rejects 1 and the address limit 97
	k.now = k.now.Add(100 * time.Millisecond)
	attempts(l, 1, home, user("alice"))
	floods := l.Drain()
	want := []Flood{
		{By: ByAccount, Key: "user/alice", Count: 1, First: start, Last: start, Sources: []string{"192.0.2.1/32"}},
		{By: ByAddress, Key: "192.0.2.1/32", Count: 98, First: start, Last: k.now, Sources: []string{"192.0.2.1/32"}},
	}
	if fmt.Sprint(floods) != fmt.Sprint(want) {
		t.Errorf("got  %v\nwant %v", floods, want)
	}
	if again := l.Drain(); len(again) != 0 {
		t.Errorf("told twice: %v", again)
	}
}

// The test makes login attempts for a million distinct account names. The tables of token buckets
// must stay within their size limit, and every rejected attempt must be counted. Evicting an entry
// must never give a client a fresh, full bucket.
func TestMemoryIsBounded(t *testing.T) {
	const entries = 100
	l, k := newLimiter(LimiterConfig{Address: roomy, Account: account, Total: roomy, Entries: entries})
	if ok, _ := attempts(l, 5, home, user("alice")); ok != 2 {
		t.Fatalf("%d passed", ok)
	}
	passed, stopped := 2, 3
	for i := range 10_000 {
		a := netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})
		if l.Allow(a, user(fmt.Sprintf("x%d", i))).OK {
			passed++
		} else {
			stopped++
		}
	}
	if n := len(l.accounts.byKey); n > entries {
		t.Errorf("%d accounts remembered", n)
	}
	if n := len(l.address.byKey); n > entries {
		t.Errorf("%d addresses remembered", n)
	}
	if l.Allow(home, user("alice")).OK {
		t.Error("alice got a fresh bucket")
	}
	stopped++
	if passed > entries+10 {
		t.Errorf("%d newcomers passed", passed)
	}
	var counted uint64
	for _, f := range l.Drain() {
		counted += f.Count
	}
	if counted != uint64(stopped) {
		t.Errorf("%d counted, %d stopped", counted, stopped)
	}
	// A few accounts with empty buckets do not prevent other entries from being evicted.
	attempts(l, 5, home, user("alice"))
	k.now = k.now.Add(10 * time.Second)
	attempts(l, 5, home, user("alice"))
	k.now = k.now.Add(10 * time.Second)
	for i := range 2 * entries {
		if v := l.Allow(home, user(fmt.Sprintf("y%d", i))); !v.OK && i < entries-1 {
			t.Fatalf("newcomer %d: %+v", i, v)
		}
	}
	if n := len(l.accounts.byKey); n > entries || len(l.accounts.entries) != n {
		t.Errorf("%d accounts remembered, %d in the heap", n, len(l.accounts.entries))
	}
}

// An idle entry is evicted first, regardless of insertion order.
func TestIdleEntryIsEvictedFirst(t *testing.T) {
	l, k := newLimiter(LimiterConfig{Address: roomy, Account: account, Total: roomy, Entries: 2})
	attempts(l, 1, home, user("alice"))
	attempts(l, 2, home, user("bob"))
	k.now = k.now.Add(11 * time.Second)
	attempts(l, 1, home, user("carol"))
	if l.accounts.byKey[key{name: "user/carol"}] == nil || l.accounts.byKey[key{name: "user/bob"}] == nil ||
		l.accounts.byKey[key{name: "user/alice"}] != nil {
		t.Errorf("remembered: %v", l.accounts.byKey)
	}
}

// When a token bucket is evicted from the table, its key is lost. Its count of rejected attempts
// must still be reported.
func TestEvictedFloodsAreCounted(t *testing.T) {
	l, k := newLimiter(LimiterConfig{Address: roomy, Account: account, Total: roomy, Entries: 1})
	attempts(l, 7, home, user("alice"))
	k.now = k.now.Add(time.Minute)
	attempts(l, 3, home, user("bob"))
	floods := l.Drain()
	if len(floods) != 2 || floods[0].Key != "" || floods[0].Count != 5 || floods[1].Key != "user/bob" ||
		floods[1].Count != 1 {
		t.Errorf("%+v", floods)
	}
}

func TestLimiterConcurrently(t *testing.T) {
	l, _ := newLimiter(LimiterConfig{Address: roomy, Account: account, Total: roomy, Entries: 8})
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			for j := range 500 {
				l.Allow(home, user(fmt.Sprintf("u%d", (i+j)%20)))
				if j%100 == 0 {
					l.Drain()
				}
			}
		})
	}
	wg.Wait()
	if len(l.accounts.byKey) > 8 {
		t.Errorf("%d accounts", len(l.accounts.byKey))
	}
}

func TestLimiterDefaults(t *testing.T) {
	l := NewLimiter(LimiterConfig{}, NewKnownNetworks(nil))
	if ok, v := attempts(l, 1000, home, user("alice")); ok < defaultPair.Burst || ok > defaultPair.Burst+5 || v.OK {
		t.Errorf("%d of 1000 passed", ok)
	}
}

// Password guessing from one address does not lock out the account at other addresses. Guessing
// from many addresses is limited too.
func TestNoClientIsLockedOut(t *testing.T) {
	l, k := newLimiter(LimiterConfig{})
	for range 24 * 60 {
		attempts(l, 60, home, user("alice"))
		k.now = k.now.Add(time.Minute)
	}
	if ok, v := attempts(l, 5, netip.MustParseAddr("192.0.2.2"), user("alice")); ok != 5 {
		t.Errorf("alice at home: %d of 5 passed, %+v", ok, v)
	}
	if ok, v := attempts(l, 60, home, user("alice")); ok > 7 || v.By != ByAddress && v.By != ByPair {
		t.Errorf("the guesser: %d passed, %+v", ok, v)
	}
	passed := 0
	var last Verdict
	for i := range 1000 {
		if last = l.Allow(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), user("alice")); last.OK {
			passed++
		}
	}
	if passed > defaultAccount.Burst || last.By != ByAccount && last.By != ByTotal {
		t.Errorf("from 1000 addresses %d passed, %+v", passed, last)
	}
}

// A Flood lists the last few source networks.
func TestFloodNamesItsSources(t *testing.T) {
	l, _ := newLimiter(LimiterConfig{Account: Rate{Every: time.Hour, Burst: 1}})
	for i := range 20 {
		l.Allow(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}), user("alice"))
	}
	l.Allow(netip.MustParseAddr("10.0.0.15"), user("alice"))
	l.Allow(netip.MustParseAddr("2001:db8::5"), user("alice"))
	floods := l.Drain()
	want := "[10.0.0.13/32 10.0.0.14/32 10.0.0.16/32 10.0.0.17/32 10.0.0.18/32 10.0.0.19/32 10.0.0.15/32 2001:db8::/64]"
	if len(floods) != 1 || floods[0].Key != "user/alice" || floods[0].Count != 21 ||
		fmt.Sprint(floods[0].Sources) != want {
		t.Errorf("%+v", floods)
	}
}

func BenchmarkAllow(b *testing.B) {
	l := NewLimiter(LimiterConfig{}, NewKnownNetworks(nil))
	b.ReportAllocs()
	for b.Loop() {
		l.Allow(home, user("alice"))
	}
}

// 500 clients at one address make an attempt at the same time, and each retries after its suggested
// backoff.
func TestBackoffIsStaggeredPerAddress(t *testing.T) {
	l, k := newLimiter(LimiterConfig{Address: Rate{Every: 100 * time.Millisecond, Burst: 60}, Total: roomy})
	start, tries := k.now, 0
	for due := slices.Repeat([]time.Time{start}, 500); len(due) > 0; tries++ {
		k.now, due = due[0], due[1:]
		if v := l.Allow(home, ""); !v.OK {
			due = append(due, k.now.Add(v.Backoff))
			slices.SortFunc(due, time.Time.Compare)
		}
	}
	if took := k.now.Sub(start); tries > 4*500 || took > 45*time.Second {
		t.Errorf("%d attempts in %s; the rate allows all in 44 s", tries, took)
	}
}
