package gate

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// floods bounds how many audit records refused calls can cause: calls without a valid token, failed logins, denied calls, and calls
// above the rate of their principal. A refusal has a record of its own, up to a rate. Everything else is counted, and the counts
// become records every second. A crash loses at most the counts that are not on record yet.
type floods struct {
	// Each limiter has totals of its own. Somebody who tries tokens from many addresses can't stop logins, and neither of them
	// can stop operators from unsealing.
	strangers  *limit.Limiter // calls without a valid token
	logins     *limit.Limiter
	ceremonies *limit.Limiter // Init and Unseal
	failures   *limit.Limiter // failed logins that get a record of their own
	denials    limit.Rate
	pace       *rate.Limiter // records of what strangers did

	mu      sync.Mutex
	byName  map[string]*rate.Limiter // of the denials that get a record, by principal
	pending map[floodKey]*tally
}

// floodKey is what the record of a count says.
type floodKey struct {
	principal, action, detail string
	decision                  fsm.Decision
}

// tally is how often that happened, with a few examples for the private part of the record.
type tally struct {
	count     uint32
	sources   []string // networks
	resources []string
}

// maxExamples bounds each list of a tally.
const maxExamples = 8

func (t *tally) add(other tally) {
	t.count += min(other.count, 1<<32-1-t.count)
	t.sources = examples(t.sources, other.sources)
	t.resources = examples(t.resources, other.resources)
}

// examples adds to a list and keeps the newest entries.
func examples(list, more []string) []string {
	for _, s := range more {
		if s == "" || slices.Contains(list, s) {
			continue
		}
		if list = append(list, s); len(list) > maxExamples {
			list = slices.Delete(list, 0, 1)
		}
	}
	return list
}

// addr is where all of it came from, or no address if that was not one network.
func (t tally) addr() netip.Addr {
	if len(t.sources) != 1 {
		return netip.Addr{}
	}
	p, err := netip.ParsePrefix(t.sources[0])
	if err != nil {
		return netip.Addr{}
	}
	return p.Addr()
}

func (t tally) claims() []byte {
	claims := make(map[string]string)
	if len(t.sources) > 1 {
		claims["sources"] = strings.Join(t.sources, " ")
	}
	if len(t.resources) > 0 {
		claims["resources"] = strings.Join(t.resources, " ")
	}
	return envelope.EncodeClaims(claims)
}

const (
	maxFloods       = 1024 // counts; above it, further principals are counted together
	floodsAtOnce    = 8    // audits of one command, so that a follower may forward it
	floodEvery      = time.Second
	anonymousText   = "anonymous"
	actionAuth      = "authenticate"
	actionAuthorise = "authorise"
	actionLogin     = "login"
	actionUnseal    = "cluster.unseal"
	detailStranger  = "no valid token"
	detailStopped   = "stopped by the rate limit"
	detailForged    = "not decided: a stored record was changed outside the cluster"
	detailElsewhere = "of more principals than are told apart"
)

// Strangers write to a log that is kept for ever. A node writes at most this many records of what they did, which is below 5 MB
// a day. More of them in a row is enough to see each kind of attempt at once.
var (
	strangersPace = limit.Rate{Every: 15 * time.Second, Burst: 30}
	failedLogins  = limit.LimiterConfig{
		Address: limit.Rate{Every: time.Minute, Burst: 20}, Total: limit.Rate{Every: 5 * time.Second, Burst: 200},
	}
)

func newFloods(l Limits, known *limit.Regulars) *floods {
	return &floods{
		strangers: limit.NewLimiter(l.Anonymous, known), logins: limit.NewLimiter(l.Anonymous, known),
		ceremonies: limit.NewLimiter(l.Anonymous, known), failures: limit.NewLimiter(failedLogins, known),
		denials: l.Denials, pace: strangersPace.Limiter(),
		byName: make(map[string]*rate.Limiter), pending: make(map[floodKey]*tally),
	}
}

func (f *floods) count(k floodKey, from netip.Addr, resources ...string) {
	f.add(k, tally{count: 1, sources: []string{limit.Network(from).String()}, resources: resources})
}

func (f *floods) add(k floodKey, t tally) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.pending[k] == nil && len(f.pending) >= maxFloods {
		k = floodKey{principal: anonymousText, action: actionAuth, detail: detailElsewhere, decision: k.decision}
	}
	have := f.pending[k]
	if have == nil {
		have = new(tally)
		f.pending[k] = have
	}
	have.add(t)
}

// stranger counts a call without a valid token, and reports whether its address may go on trying.
func (f *floods) stranger(addr netip.Addr) (time.Duration, bool) {
	v := f.strangers.Allow(addr, "")
	if !v.OK {
		return v.RetryAfter, false // the limiter counts it
	}
	f.count(floodKey{principal: anonymousText, action: actionAuth, decision: fsm.Failed, detail: detailStranger}, addr)
	return 0, true
}

// attempt asks for one try at an account, before the try costs anything.
func (f *floods) attempt(addr netip.Addr, account name.Principal) (time.Duration, bool) {
	who := ""
	if !account.IsZero() {
		who = account.String()
	}
	v := f.logins.Allow(addr, who)
	if who == "" { // machines come in crowds
		return v.Turn, v.OK
	}
	return v.RetryAfter, v.OK
}

// ceremony asks for one try at initialising or unsealing.
func (f *floods) ceremony(addr netip.Addr) (time.Duration, bool) {
	v := f.ceremonies.Allow(addr, "")
	return v.RetryAfter, v.OK
}

// LimitCeremony counts an attempt to initialise or unseal. It is an error if there were too many.
func (g *Gate) LimitCeremony(ctx context.Context) error {
	if wait, ok := g.floods.ceremony(ClientAddr(ctx)); !ok {
		return apierror.RateLimited(wait)
	}
	return nil
}

// CountRefusedShare has the audit log say that an operator's share was refused. Calls with a share have no token.
func (g *Gate) CountRefusedShare(ctx context.Context) {
	g.floods.count(floodKey{principal: anonymousText, action: actionUnseal, decision: fsm.Failed, detail: "share refused"}, ClientAddr(ctx))
}

// What CountRefused says of connections and calls that were not served.
const (
	TooManyConnections = "too many connections are open"
	TooManyCalls       = "too many calls are under way"
	TooManyBytes       = "too many large messages are being received"
	TooManyAnswers     = "too many answers are not read"
	TooMuchWork        = "the network has used up its share of the processor"
	TooLate            = "the call took too long to arrive or to finish"
)

// CountRefused has the audit log say that a connection or a call was not served. principal is the owner of its token, or "".
func (g *Gate) CountRefused(addr netip.Addr, principal, why string) {
	g.floods.count(floodKey{principal: cmp.Or(principal, anonymousText), action: actionAuth, decision: fsm.Failed, detail: why}, addr)
}

func names(subjects []Subject) []string {
	list := make([]string, 0, min(len(subjects), maxExamples))
	for i := range subjects[:min(len(subjects), maxExamples)] {
		list = append(list, subjects[i].Name)
	}
	return list
}

// stop counts a call above the rate of its principal.
func (f *floods) stop(r *Round, decision fsm.Decision) {
	f.count(floodKey{
		principal: r.Caller.Name, action: string(r.Subjects[0].Action), decision: decision, detail: detailStopped,
	}, r.origin.addr, names(r.Subjects)...)
}

// countForged counts a call that can't be decided, because somebody has changed a stored record outside the cluster. It ignores
// other errors.
func (g *Gate) countForged(r *Round, err error) {
	if !errors.Is(err, keyring.ErrMAC) {
		return
	}
	g.meters.forged.Add(1)
	k := floodKey{principal: anonymousText, action: actionAuth, decision: fsm.Failed, detail: detailForged}
	if r.Caller != nil {
		k.principal, k.action = r.Caller.Name, actionAuthorise
	}
	if len(r.Subjects) > 0 {
		k.action = string(r.Subjects[0].Action)
	}
	g.floods.count(k, r.origin.addr, names(r.Subjects)...)
}

// worthRecord reports whether a refusal gets a record of its own. Otherwise it counts the refusal.
func (f *floods) worthRecord(r *Round, decision fsm.Decision) bool {
	f.mu.Lock()
	l, ok := f.byName[r.Caller.Name]
	if !ok {
		if len(f.byName) >= maxLimiters {
			clear(f.byName)
		}
		l = rate.NewLimiter(rate.Every(f.denials.Every), f.denials.Burst)
		f.byName[r.Caller.Name] = l
	}
	f.mu.Unlock()
	if now := time.UnixMilli(r.Now); l.AllowN(now, 1) {
		for range len(r.Subjects) - 1 { // each subject has a record, so the others are a debt
			l.ReserveN(now, 1)
		}
		return true
	}
	f.stop(r, decision)
	return false
}

// drain returns the counts, and begins again at zero.
func (f *floods) drain() []floodCount {
	for _, l := range []struct {
		action  string
		limiter *limit.Limiter
	}{{actionAuth, f.strangers}, {actionLogin, f.logins}, {actionUnseal, f.ceremonies}} {
		for _, flood := range l.limiter.Drain() {
			t := tally{count: uint32(min(flood.Count, 1<<32-1)), sources: flood.Sources}
			if flood.By == limit.ByPair || flood.By == limit.ByAccount {
				t.resources = []string{flood.Key}
			}
			f.add(floodKey{principal: anonymousText, action: l.action, decision: fsm.Failed, detail: detailStopped}, t)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make([]floodCount, 0, len(f.pending))
	for k, t := range f.pending {
		out = append(out, floodCount{floodKey: k, tally: *t})
	}
	clear(f.pending)
	return out
}

type floodCount struct {
	floodKey
	tally
}

// Run records refused calls until ctx ends, and once more after that. It also learns of logins at other nodes.
func (g *Gate) Run(ctx context.Context) {
	tick := time.NewTicker(floodEvery)
	defer tick.Stop()
	for read := uint64(0); ; {
		select {
		case <-tick.C:
			read = g.learnLogins(read)
			g.flushFloods(ctx, false)
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), floodEvery)
			defer cancel()
			g.flushFloods(last, true)
			return
		}
	}
}

// flushFloods records the counts, on a follower by way of the leader. Counts that can't be recorded now are kept, and so are those of
// strangers above their pace, unless these are the last ones of this process.
func (g *Gate) flushFloods(ctx context.Context, last bool) {
	store := g.node.Store()
	c, ok := store.Cluster()
	if !ok || c.Sealed {
		return
	}
	keys, err := g.node.Keyring()
	if err != nil && !errors.Is(err, cluster.ErrSealed) || err != nil && g.node.IsLeader() {
		return // a sealed leader accepts no records of clients
	}
	v := View{Store: store, Keys: keys, Cluster: c, log: g.log}
	if _, known := g.node.Leader(); !known {
		return
	}
	byPrincipal := make(map[string][]floodCount)
	for _, c := range g.floods.drain() {
		stranger := c.principal == anonymousText
		if keys == nil && (!stranger || c.decision != fsm.Failed) || stranger && !last && !g.floods.pace.Allow() {
			g.floods.add(c.floodKey, c.tally) // a sealed node writes only of strangers
			continue
		}
		byPrincipal[c.principal] = append(byPrincipal[c.principal], c)
	}
	for _, counts := range byPrincipal {
		for group := range slices.Chunk(counts, floodsAtOnce) {
			if err := g.recordCounts(ctx, v, group); err != nil {
				for _, c := range group {
					g.floods.add(c.floodKey, c.tally)
				}
				g.log.Warn("counts of refused requests could not be recorded yet", "error", err)
			}
		}
	}
}

// recordCounts records the counts of one principal. After an unknown outcome they may be recorded twice, but they are never
// lost.
func (g *Gate) recordCounts(ctx context.Context, v View, counts []floodCount) error {
	audits := make([]fsm.Audit, 0, len(counts))
	for _, c := range counts {
		resource := ""
		if c.action == actionLogin && len(c.resources) == 1 {
			resource = knownAccount(v.Store, c.resources[0])
		}
		audit := fsm.Audit{Action: c.action, Resource: resource, Decision: c.decision, Detail: c.detail, Count: c.count}
		bind := envelope.AuditBind(c.principal, c.action, resource)
		var err error
		if v.Keys != nil {
			audit.Generation = v.Cluster.AuditGeneration
			audit.Private, err = v.sealPrivate(bind, c.addr(), "", [16]byte{}, c.claims())
		} else {
			body := envelope.AppendPrivatePart(nil, c.addr(), "", [16]byte{}, c.claims())
			audit.Private, err = envelope.SealAuditTo(v.Cluster.AuditPublicKey, v.Cluster.ID, 1, bind, body)
		}
		if err != nil {
			return err
		}
		audits = append(audits, audit)
	}
	result, err := g.node.ForwardRecord(ctx, fsm.Command{
		Principal: counts[0].principal, Audits: audits,
	})
	if err != nil {
		return err
	}
	return apierror.FromResult(result)
}

// knownAccount returns the name of an account for the readable part of a record, and a "?" where there is no such account:
// people sometimes type their password instead of their name.
func knownAccount(store *fsm.Store, account string) string {
	p, err := name.ParsePrincipal(account)
	if err != nil {
		return ""
	}
	known := false
	switch p.Kind {
	case name.KindUser:
		_, known = store.User(p.Name)
	case name.KindWorkload:
		_, known = store.Workload(p.Name)
	}
	if !known {
		return string(p.Kind) + "/?"
	}
	return account
}
