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

// Rate describes a token bucket that holds up to Burst tokens. Every is the interval at which one
// token is added.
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

// half returns a Rate with half the frequency and half the burst of r.
func (r Rate) half() Rate { return Rate{Every: 2 * r.Every, Burst: (r.Burst + 1) / 2} }

// LimiterConfig configures a Limiter. Zero values take the defaults.
type LimiterConfig struct {
	// Address limits the requests, such as login attempts, per IPv4 address or IPv6 /64. For
	// clients outside KnownNetworks, the enclosing IPv6 /56 and /48 are also limited, to twice this
	// rate.
	Address Rate
	Pair    Rate // limits the attempts on one account from one address
	// Account limits the login attempts per account. Attempts from KnownNetworks and from other
	// networks are counted separately. This rate is higher than the Pair rate, so that a single
	// address cannot exhaust an account's limit.
	Account Rate
	Total   Rate // limits all attempts together; half of the rate is reserved for KnownNetworks
	Entries int  // maximum entries in each table of token buckets
	Now     func() time.Time
}

// These are the default rates of a LimiterConfig. With them, a user who mistypes a password is
// never rate-limited, even during a brute-force attack on the same account. An attacker can try
// 8,640 passwords a day on one account from one address, and 86,400 from many addresses.
var (
	defaultAddress = Rate{Every: 500 * time.Millisecond, Burst: 30}
	defaultPair    = Rate{Every: 10 * time.Second, Burst: 10}
	defaultAccount = Rate{Every: time.Second, Burst: 200}
	defaultTotal   = Rate{Every: 5 * time.Millisecond, Burst: 800}
)

const defaultEntries = 8192

// LimitedBy names the rate limit that rejected a request.
type LimitedBy string

// These are the rate limits that can reject a request.
const (
	ByAddress LimitedBy = "address"
	ByPair    LimitedBy = "account at an address"
	ByAccount LimitedBy = "account"
	ByTotal   LimitedBy = "total"
)

// Verdict is a Limiter's decision on one request, such as a login attempt.
type Verdict struct {
	OK         bool
	By         LimitedBy
	RetryAfter time.Duration
	// Backoff is how long the client should wait before retrying, and is at least RetryAfter.
	// Clients that share an address get different values, which spreads out their retries. A retry
	// may still be rejected.
	Backoff time.Duration

	// charged lists the per-network and overall token buckets from which the request took a token.
	// Limiter.Refund returns those tokens.
	charged []*rate.Limiter
}

// Flood summarizes requests that a rate limit rejected. Each Flood is logged as one audit record.
type Flood struct {
	By    LimitedBy
	Key   string // the network or account that was limited; "" if the summary covers many of them
	Count uint64
	First time.Time
	Last  time.Time
	// Sources lists the last few networks from which the rejected requests came, oldest first.
	Sources []string
}

// maxSources is the maximum length of Flood.Sources.
const maxSources = 8

// Rejections counts rejected requests or connections until Drain collects the count for an audit
// record. The zero value is ready for use.
type Rejections struct {
	mu    sync.Mutex
	flood Flood
}

// Add counts one rejection of the client at addr.
func (r *Rejections) Add(addr netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.flood.add(Flood{Count: 1, Sources: []string{Network(addr).String()}})
}

// Drain returns a summary of the rejections since the last Drain, and resets the count.
func (r *Rejections) Drain() Flood {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := r.flood
	r.flood = Flood{}
	return out
}

// LogLines returns a rate limiter for one kind of log line that unauthenticated clients can cause.
func LogLines() *rate.Limiter { return Rate{Every: 10 * time.Second, Burst: 20}.Limiter() }

// Limiter rate-limits unauthenticated requests such as login attempts. It is consulted before any
// expensive work, such as computing an argon2id hash or writing an audit record.
//
// A Limiter's memory use is bounded. A token bucket is evicted only after it has refilled, so an
// attacker cannot reset a bucket by filling the table with other addresses. If no bucket can be
// evicted, all new addresses share one bucket.
type Limiter struct {
	now   func() time.Time
	known *KnownNetworks

	mu            sync.Mutex
	knownTotal    entry // token bucket shared by all clients in KnownNetworks
	unknownTotal  entry // token bucket shared by all other clients
	address       table
	wide          table // buckets of IPv6 /56 and /48 networks
	underPressure table // stricter per-network buckets, used while unknownTotal is more than half empty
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

// Allow decides whether a client at addr may make one attempt on the given account. If account is
// empty, the per-account limits do not apply.
func (l *Limiter) Allow(addr netip.Addr, account string) Verdict {
	now, who, total := l.now(), Network(addr), &l.unknownTotal
	isKnown := l.known.Has(addr)
	if isKnown {
		total = &l.knownTotal
	}
	l.mu.Lock()
	defer l.mu.Unlock()

	// Check the per-address bucket first and the overall bucket last. An attempt that exceeds the
	// per-address limit then takes no other tokens, so one attacker cannot exhaust the overall
	// limit.
	source := who.narrowest().String()
	var charged []*rate.Limiter
	take := func(t *table, network string, by LimitedBy) Verdict {
		v := t.take(network, "", by, source, now)
		charged = append(charged, v.charged...)
		return v
	}
	if v := take(&l.address, source, ByAddress); !v.OK {
		return v
	}
	for i := len(who) - 2; i >= 0 && !isKnown; i-- {
		if v := take(&l.wide, who[i].String(), ByAddress); !v.OK {
			return v
		}
	}
	// Many networks together could exhaust the overall limit while each stays within its own rate.
	// So once the overall bucket is half empty, apply a much lower per-network rate. The remaining
	// tokens then go to networks that send few requests.
	if !isKnown && total.bucket.TokensAt(now) < float64(total.bucket.Burst())/2 {
		if v := take(&l.underPressure, who[0].String(), ByTotal); !v.OK {
			return v
		}
	}
	if account != "" && total.bucket.TokensAt(now) >= 1 {
		// Keep an attacker who guesses passwords from locking out the account's owner. The account
		// has one token bucket for known networks (those with a recent login), and another for all
		// other networks. For an unknown network, the Pair limit applies to the client's widest
		// network instead of its single address.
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
	v := total.take(ByTotal, source, now)
	v.charged = append(charged, v.charged...)
	return v
}

// Refund returns the tokens that an allowed attempt took from the per-network and overall buckets.
// Tokens taken from the account's buckets are not returned.
func (l *Limiter) Refund(v Verdict) {
	for _, bucket := range v.charged {
		// Taking -1 tokens adds one token. If the bucket then exceeds its burst size, the excess is
		// dropped at its next use.
		bucket.AllowN(l.now(), -1)
	}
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

// key identifies a token bucket. A bucket belongs to an address, an account, or a pair of account
// and address.
type key struct{ name, at string }

type entry struct {
	key       key
	bucket    *rate.Limiter
	rejected  Flood
	lastRetry time.Time // the latest retry time that was suggested to a rejected client

	idleAt time.Time // when the bucket will be full again; the entry can be evicted after that
	index  int       // position in the table's heap
}

func (e *entry) take(by LimitedBy, source string, now time.Time) Verdict {
	if e.bucket.AllowN(now, 1) {
		return Verdict{OK: true, charged: []*rate.Limiter{e.bucket}}
	}
	e.rejected.add(Flood{Count: 1, First: now, Last: now, Sources: []string{source}})
	wait := e.timeUntil(1, now)
	// Stagger the retry times only for per-address buckets. If many addresses share the bucket,
	// staggering would let an attacker increase the backoff of every client.
	if by != ByAddress {
		return Verdict{By: by, RetryAfter: wait, Backoff: wait}
	}
	every := time.Duration(float64(time.Second) / float64(e.bucket.Limit()))
	backoff := max(wait, min(e.lastRetry.Add(every).Sub(now), maxBackoff))
	if backoff < maxBackoff {
		e.lastRetry = now.Add(backoff)
	}
	return Verdict{By: by, RetryAfter: wait, Backoff: backoff}
}

// maxBackoff caps Verdict.Backoff. To stagger retries, each rejected client is told to retry after
// the previously rejected ones. Many of those clients never retry, so an unbounded backoff would
// make the others wait needlessly.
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

// table holds a limited number of token buckets, in a min-heap ordered by entry.idleAt.
type table struct {
	rate     Rate
	capacity int
	byKey    map[key]*entry
	entries  []*entry
	// The overflow bucket is shared by all new keys while the table is full. It also keeps the
	// rejection counts of evicted entries.
	overflow entry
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
