package limit

import (
	"cmp"
	"container/heap"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// Rate describes a token bucket that holds Burst tokens and gains one per Every.
type Rate struct {
	Every time.Duration
	Burst int
}

// Limiter returns a full token bucket with this rate.
func (r Rate) Limiter() *rate.Limiter { return rate.NewLimiter(rate.Every(r.Every), r.Burst) }

// times returns a rate that is n times as high.
func (r Rate) times(n int) Rate {
	return Rate{Every: max(1, r.Every/time.Duration(n)), Burst: r.Burst * n}
}

// half returns half of a rate.
func (r Rate) half() Rate { return Rate{Every: 2 * r.Every, Burst: (r.Burst + 1) / 2} }

// LimiterConfig configures a Limiter. Zero values take the defaults.
type LimiterConfig struct {
	Address Rate // attempts per IPv4 address or IPv6 /64; an unknown /56 or /48 is limited to twice that
	Pair    Rate // attempts on one account from one address
	// attempts per account, counted separately for known and unknown networks; higher than Pair, so
	// that one address can't exhaust it
	Account Rate
	Total   Rate // attempts in total, half of them reserved for known networks
	Entries int  // maximum entries in each table of token buckets
	Now     func() time.Time
}

// Defaults of a LimiterConfig. A user who mistypes is never limited, even during a brute-force
// attack on the same account. An attacker can try 8,640 passwords a day on one account from one
// address, and 86,400 from many addresses.
var (
	defaultAddress = Rate{Every: 500 * time.Millisecond, Burst: 30}
	defaultPair    = Rate{Every: 10 * time.Second, Burst: 10}
	defaultAccount = Rate{Every: time.Second, Burst: 200}
	defaultTotal   = Rate{Every: 5 * time.Millisecond, Burst: 800}
)

const defaultEntries = 8192

// LimitedBy names the limit that rejected an attempt.
type LimitedBy string

// The limits that can reject an attempt.
const (
	ByAddress LimitedBy = "address"
	ByPair    LimitedBy = "account at an address"
	ByAccount LimitedBy = "account"
	ByTotal   LimitedBy = "total"
)

// Verdict is the decision on one attempt.
type Verdict struct {
	OK         bool
	By         LimitedBy
	RetryAfter time.Duration
	// Backoff is the suggested wait, at least RetryAfter. It is staggered among the rejected
	// clients of one address, so that their retries arrive at the allowed rate. It reserves no
	// token.
	Backoff time.Duration
}

// Flood summarizes rejected attempts. It becomes one audit record.
type Flood struct {
	By    LimitedBy
	Key   string // network, account, or "" for all attempts that are not counted separately
	Count uint64
	First time.Time
	Last  time.Time
	// Sources are the last few networks that the attempts came from, oldest first.
	Sources []string
}

// maxSources is the maximum length of Flood.Sources.
const maxSources = 8

// Refusals counts rejected clients until Drain collects them for an audit record. The zero value is
// ready for use.
type Refusals struct {
	mu    sync.Mutex
	flood Flood
}

// Add counts one rejection of the client at addr.
func (r *Refusals) Add(addr netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.flood.add(Flood{Count: 1, Sources: []string{Network(addr).String()}})
}

// Drain returns the count and the sources since the last Drain.
func (r *Refusals) Drain() Flood {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := r.flood
	r.flood = Flood{}
	return out
}

// LogLines returns a rate limiter for one kind of log line that unauthenticated clients can cause.
func LogLines() *rate.Limiter { return Rate{Every: 10 * time.Second, Burst: 20}.Limiter() }

// Limiter rate-limits unauthenticated attempts, before they cost an argon2id hash or an audit
// record.
//
// Its memory is bounded. An entry is evicted only when its bucket is full again, so an attacker
// can't reset a bucket by filling the table with other addresses. If no entry can be evicted, all
// new addresses share one bucket.
type Limiter struct {
	now   func() time.Time
	known *KnownNetworks

	mu            sync.Mutex
	knownTotal    entry // overall bucket for known networks
	unknownTotal  entry // overall bucket for unknown networks
	address       table
	wide          table // buckets of IPv6 /56 and /48 networks
	underPressure table // per-network buckets that apply while the overall bucket is more than half empty
	pairs         table
	accounts      table
}

// NewLimiter returns a Limiter whose buckets are all full.
func NewLimiter(c LimiterConfig, known *KnownNetworks) *Limiter {
	c.Address = cmp.Or(c.Address, defaultAddress)
	c.Pair = cmp.Or(c.Pair, defaultPair)
	c.Account = cmp.Or(c.Account, defaultAccount)
	c.Total = cmp.Or(c.Total, defaultTotal)
	c.Entries = cmp.Or(c.Entries, defaultEntries)
	if c.Now == nil {
		c.Now = time.Now
	}
	return &Limiter{
		now:           c.Now,
		known:         known,
		knownTotal:    entry{bucket: c.Total.half().Limiter()},
		unknownTotal:  entry{bucket: c.Total.half().Limiter()},
		address:       newTable(c.Address, c.Entries),
		wide:          newTable(c.Address.times(2), c.Entries),
		underPressure: newTable(Rate{Every: 100 * c.Address.Every, Burst: 5}, c.Entries),
		pairs:         newTable(c.Pair, c.Entries),
		accounts:      newTable(c.Account, c.Entries),
	}
}

// Allow decides on one attempt from addr on an account. If account is empty, the per-account limits
// do not apply.
func (l *Limiter) Allow(addr netip.Addr, account string) Verdict {
	now, who, total := l.now(), Network(addr), &l.unknownTotal
	isKnown := l.known.Has(addr)
	if isKnown {
		total = &l.knownTotal
	}
	l.mu.Lock()
	defer l.mu.Unlock()

	// Check the narrowest bucket first. An attempt that it rejects takes no token from the other
	// buckets, so one attacker can't exhaust the overall limit. The overall bucket is checked
	// before the account buckets and charged last, so accounts are charged at most at the overall
	// rate.
	source := who.narrowest().String()
	if v := l.address.take(source, "", ByAddress, source, now); !v.OK {
		return v
	}
	for i := len(who) - 2; i >= 0 && !isKnown; i-- {
		if v := l.wide.take(who[i].String(), "", ByAddress, source, now); !v.OK {
			return v
		}
	}
	// Many networks together can exhaust the overall limit while each stays within its own rate.
	// The second half of the overall bucket is therefore reserved for networks with few attempts.
	if !isKnown && total.bucket.TokensAt(now) < float64(total.bucket.Burst())/2 {
		if v := l.underPressure.take(who[0].String(), "", ByTotal, source, now); !v.OK {
			return v
		}
	}
	if account != "" && total.bucket.TokensAt(now) >= 1 {
		// All addresses of an unknown network share one bucket, and can't take tokens from known
		// networks. Otherwise password guessing would lock out the account's owner.
		at, among := who[0].String(), ""
		if isKnown {
			at, among = source, "known"
		}
		if v := l.pairs.take(account, at, ByPair, source, now); !v.OK {
			return v
		}
		if v := l.accounts.take(account, among, ByAccount, source, now); !v.OK {
			return v
		}
	}
	return total.take(ByTotal, source, now)
}

// Drain returns the attempts rejected since the last Drain, in a deterministic order.
func (l *Limiter) Drain() []Flood {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []Flood
	collect := func(by LimitedBy, e *entry) {
		if e.rejected.Count > 0 {
			e.rejected.By, e.rejected.Key = by, e.key.name
			out = append(out, e.rejected)
			e.rejected = Flood{}
		}
	}
	collect(ByTotal, &l.knownTotal)
	collect(ByTotal, &l.unknownTotal)
	for _, t := range []struct {
		by LimitedBy
		*table
	}{
		{ByAddress, &l.address}, {ByAddress, &l.wide}, {ByTotal, &l.underPressure}, {ByPair, &l.pairs},
		{ByAccount, &l.accounts},
	} {
		collect(t.by, &t.overflow)
		for _, e := range t.entries {
			collect(t.by, e)
		}
	}
	slices.SortFunc(out, func(a, b Flood) int {
		return cmp.Or(cmp.Compare(a.By, b.By), cmp.Compare(a.Key, b.Key), slices.Compare(a.Sources, b.Sources))
	})
	return out
}

// key names a bucket: an address, an account, or an account at an address.
type key struct{ name, at string }

type entry struct {
	key       key
	bucket    *rate.Limiter
	rejected  Flood
	lastRetry time.Time // the latest retry time suggested so far

	idleAt time.Time // when the bucket is full again, so that the entry can be evicted
	index  int       // position in the table's heap
}

func (e *entry) take(by LimitedBy, source string, now time.Time) Verdict {
	if e.bucket.AllowN(now, 1) {
		return Verdict{OK: true}
	}
	e.rejected.add(Flood{Count: 1, First: now, Last: now, Sources: []string{source}})
	wait := e.timeUntil(1, now)
	if by != ByAddress { // stagger only per address: in a shared bucket, attackers could inflate every client's backoff
		return Verdict{By: by, RetryAfter: wait, Backoff: wait}
	}
	every := time.Duration(float64(time.Second) / float64(e.bucket.Limit()))
	backoff := max(wait, min(e.lastRetry.Add(every).Sub(now), maxBackoff))
	if backoff < maxBackoff {
		e.lastRetry = now.Add(backoff)
	}
	return Verdict{By: by, RetryAfter: wait, Backoff: backoff}
}

// maxBackoff caps the staggered backoff, because the clients that were given earlier retry times
// may never retry.
const maxBackoff = 10 * time.Second

// timeUntil returns how long it takes until the bucket holds n tokens.
func (e *entry) timeUntil(n float64, now time.Time) time.Duration {
	missing := max(0, n-e.bucket.TokensAt(now))
	return time.Duration(math.Ceil(missing / float64(e.bucket.Limit()) * float64(time.Second)))
}

func (f *Flood) add(other Flood) {
	if f.Count == 0 || other.First.Before(f.First) {
		f.First = other.First
	}
	if other.Last.After(f.Last) {
		f.Last = other.Last
	}
	f.Count += other.Count
	for _, s := range other.Sources {
		if n := len(f.Sources); n > 0 && f.Sources[n-1] == s {
			continue
		}
		if i := slices.Index(f.Sources, s); i >= 0 {
			f.Sources = slices.Delete(f.Sources, i, i+1)
		}
		if f.Sources = append(f.Sources, s); len(f.Sources) > maxSources {
			f.Sources = slices.Delete(f.Sources, 0, 1)
		}
	}
}

// table holds a limited number of entries, in a min-heap ordered by idleAt.
type table struct {
	rate     Rate
	capacity int
	byKey    map[key]*entry
	entries  []*entry
	overflow entry // shared by new keys while the table is full; also keeps the counts of evicted entries
}

func newTable(r Rate, capacity int) table {
	return table{rate: r, capacity: capacity, byKey: make(map[key]*entry), overflow: entry{bucket: r.Limiter()}}
}

func (t *table) take(name, at string, by LimitedBy, source string, now time.Time) Verdict {
	k := key{name, at}
	e := t.byKey[k]
	if e == nil {
		if len(t.entries) >= t.capacity && !t.evict(now) {
			return t.overflow.take(by, source, now)
		}
		e = &entry{key: k, bucket: t.rate.Limiter(), idleAt: now}
		t.byKey[k] = e
		heap.Push(t, e)
	}
	v := e.take(by, source, now)
	e.idleAt = now.Add(e.timeUntil(float64(e.bucket.Burst()), now))
	heap.Fix(t, e.index)
	return v
}

func (t *table) evict(now time.Time) bool {
	e := t.entries[0]
	if e.idleAt.After(now) {
		return false
	}
	heap.Pop(t)
	delete(t.byKey, e.key)
	if e.rejected.Count > 0 {
		t.overflow.rejected.add(e.rejected)
	}
	return true
}

// Len, Less, Swap, Push and Pop implement heap.Interface.
func (t *table) Len() int           { return len(t.entries) }
func (t *table) Less(i, j int) bool { return t.entries[i].idleAt.Before(t.entries[j].idleAt) }
func (t *table) Swap(i, j int) {
	t.entries[i], t.entries[j] = t.entries[j], t.entries[i]
	t.entries[i].index, t.entries[j].index = i, j
}
func (t *table) Push(x any) {
	e := x.(*entry)
	e.index = len(t.entries)
	t.entries = append(t.entries, e)
}
func (t *table) Pop() any {
	last := len(t.entries) - 1
	e := t.entries[last]
	t.entries[last] = nil
	t.entries = t.entries[:last]
	return e
}
