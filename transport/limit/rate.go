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

// Rate says how often something may happen: Burst times at once, then once every Every.
type Rate struct {
	Every time.Duration
	Burst int
}

// Limiter makes a bucket that is full.
func (r Rate) Limiter() *rate.Limiter { return rate.NewLimiter(rate.Every(r.Every), r.Burst) }

// times returns a rate that is n times as high.
func (r Rate) times(n int) Rate {
	return Rate{Every: max(1, r.Every/time.Duration(n)), Burst: r.Burst * n}
}

// half returns half of a rate.
func (r Rate) half() Rate { return Rate{Every: 2 * r.Every, Burst: (r.Burst + 1) / 2} }

// LimiterConfig sets up a Limiter. Zero values take the defaults.
type LimiterConfig struct {
	Address Rate // attempts from one IPv4 address or IPv6 /64; a /56 and a /48 have twice as much, unless they are known
	Pair    Rate // attempts on one account from one address
	Account Rate // attempts on one account from all unknown networks, and from all known ones; higher than Pair, so that one address can't use it up
	Total   Rate // attempts altogether, half of them reserved for known networks
	Entries int  // how many addresses, accounts and pairs of them are remembered
	Now     func() time.Time
}

// Defaults of a LimiterConfig. They stop no person who mistypes, even while somebody else is guessing the same password. An
// attacker can try 8,640 passwords a day on one account from one address, and 86,400 from many addresses.
var (
	defaultAddress = Rate{Every: 500 * time.Millisecond, Burst: 30}
	defaultPair    = Rate{Every: 10 * time.Second, Burst: 10}
	defaultAccount = Rate{Every: time.Second, Burst: 200}
	defaultTotal   = Rate{Every: 5 * time.Millisecond, Burst: 800}
)

const defaultEntries = 8192

// LimitedBy names what stopped an attempt.
type LimitedBy string

// What can stop an attempt.
const (
	ByAddress LimitedBy = "address"
	ByPair    LimitedBy = "account at an address"
	ByAccount LimitedBy = "account"
	ByTotal   LimitedBy = "total"
)

// Verdict answers one attempt.
type Verdict struct {
	OK         bool
	By         LimitedBy
	RetryAfter time.Duration
	// Turn is the wait behind the others that were stopped at the same address, and at least RetryAfter. If all of them wait
	// that long, they come back at the rate that is allowed. It reserves nothing.
	Turn time.Duration
}

// Flood is a count of stopped attempts. It becomes one audit record.
type Flood struct {
	By    LimitedBy
	Key   string // network, account, or "" for all attempts that are not counted separately
	Count uint64
	First time.Time
	Last  time.Time
	// Sources are the last few networks that the attempts came from, oldest first.
	Sources []string
}

// maxSources bounds Flood.Sources.
const maxSources = 8

// Refusals counts what was refused, until an audit record tells of it. The zero value is ready for use.
type Refusals struct {
	mu    sync.Mutex
	flood Flood
}

// Add counts one refusal of the client at an address.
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

// LogLines bounds one kind of line that unauthenticated clients can cause in the process log.
func LogLines() *rate.Limiter { return Rate{Every: 10 * time.Second, Burst: 20}.Limiter() }

// Limiter limits attempts without a login, before they cost an argon2id hash or an audit record.
//
// Its memory is limited too. It forgets an entry only when the entry's bucket is full again, which is the same as no entry. So
// nobody gets a new bucket by filling the table with other addresses. If there is no such entry, all new addresses share one
// bucket.
type Limiter struct {
	now   func() time.Time
	known *KnownNetworks

	mu           sync.Mutex
	knownTotal   entry // total of the clients that have logged in lately
	unknownTotal entry // total of everybody else
	address      table
	wide         table // IPv6 /56 and /48
	scarce       table // what each network may take of the second half of a total
	pairs        table
	accounts     table
}

// NewLimiter makes a Limiter.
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
		now:          c.Now,
		known:        known,
		knownTotal:   entry{bucket: c.Total.half().Limiter()},
		unknownTotal: entry{bucket: c.Total.half().Limiter()},
		address:      newTable(c.Address, c.Entries),
		wide:         newTable(c.Address.times(2), c.Entries),
		scarce:       newTable(Rate{Every: 100 * c.Address.Every, Burst: 5}, c.Entries),
		pairs:        newTable(c.Pair, c.Entries),
		accounts:     newTable(c.Account, c.Entries),
	}
}

// Allow asks for one attempt from addr on an account. If there is no account, only the address is limited.
func (l *Limiter) Allow(addr netip.Addr, account string) Verdict {
	now, who, total := l.now(), Network(addr), &l.unknownTotal
	isKnown := l.known.Has(addr)
	if isKnown {
		total = &l.knownTotal
	}
	l.mu.Lock()
	defer l.mu.Unlock()

	// The narrowest bucket comes first. An attempt that it stops takes nothing from the other buckets, so one attacker can't
	// use up the total. The total is checked before the accounts and charged last, so accounts are charged at most at the rate
	// of the total.
	source := who.narrowest().String()
	if v := l.address.take(source, "", ByAddress, source, now); !v.OK {
		return v
	}
	for i := len(who) - 2; i >= 0 && !isKnown; i-- {
		if v := l.wide.take(who[i].String(), "", ByAddress, source, now); !v.OK {
			return v
		}
	}
	// Many networks can use up a total, although each stays within its rate. So its second half is for those that try seldom.
	if !isKnown && total.bucket.TokensAt(now) < float64(total.bucket.Burst())/2 {
		if v := l.scarce.take(who[0].String(), "", ByTotal, source, now); !v.OK {
			return v
		}
	}
	if account != "" && total.bucket.TokensAt(now) >= 1 {
		// All addresses of an unknown network count as one, and cannot use up the attempts of known
		// networks. Otherwise guesses would lock out the account's owner.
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

// Drain returns the counts of stopped attempts since the last Drain, in a fixed order.
func (l *Limiter) Drain() []Flood {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []Flood
	collect := func(by LimitedBy, e *entry) {
		if e.stopped.Count > 0 {
			e.stopped.By, e.stopped.Key = by, e.key.name
			out = append(out, e.stopped)
			e.stopped = Flood{}
		}
	}
	collect(ByTotal, &l.knownTotal)
	collect(ByTotal, &l.unknownTotal)
	for _, t := range []struct {
		by LimitedBy
		*table
	}{{ByAddress, &l.address}, {ByAddress, &l.wide}, {ByTotal, &l.scarce}, {ByPair, &l.pairs}, {ByAccount, &l.accounts}} {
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
	key     key
	bucket  *rate.Limiter
	stopped Flood
	queued  time.Time // the latest turn that was named

	idleAt time.Time // when the bucket is full again, so that e can be forgotten
	index  int       // in the heap
}

func (e *entry) take(by LimitedBy, source string, now time.Time) Verdict {
	if e.bucket.AllowN(now, 1) {
		return Verdict{OK: true}
	}
	e.stopped.add(Flood{Count: 1, First: now, Last: now, Sources: []string{source}})
	wait := e.until(1, now)
	if by != ByAddress { // attackers could make everybody's wait long
		return Verdict{By: by, RetryAfter: wait, Turn: wait}
	}
	every := time.Duration(float64(time.Second) / float64(e.bucket.Limit()))
	turn := max(wait, min(e.queued.Add(every).Sub(now), maxTurn))
	if turn < maxTurn {
		e.queued = now.Add(turn)
	}
	return Verdict{By: by, RetryAfter: wait, Turn: turn}
}

// maxTurn bounds what others add to a wait, because they may never come back.
const maxTurn = 10 * time.Second

// until returns how long it takes until the bucket holds n.
func (e *entry) until(n float64, now time.Time) time.Duration {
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

// table remembers a limited number of entries. It is a heap, and the entry whose bucket is full first is on top.
type table struct {
	rate     Rate
	most     int
	byKey    map[key]*entry
	entries  []*entry
	overflow entry // for new keys when there is no room; also keeps the counts of forgotten entries
}

func newTable(r Rate, most int) table {
	return table{rate: r, most: most, byKey: make(map[key]*entry), overflow: entry{bucket: r.Limiter()}}
}

func (t *table) take(name, at string, by LimitedBy, source string, now time.Time) Verdict {
	k := key{name, at}
	e := t.byKey[k]
	if e == nil {
		if len(t.entries) >= t.most && !t.evict(now) {
			return t.overflow.take(by, source, now)
		}
		e = &entry{key: k, bucket: t.rate.Limiter(), idleAt: now}
		t.byKey[k] = e
		heap.Push(t, e)
	}
	v := e.take(by, source, now)
	e.idleAt = now.Add(e.until(float64(e.bucket.Burst()), now))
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
	if e.stopped.Count > 0 {
		t.overflow.stopped.add(e.stopped)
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
