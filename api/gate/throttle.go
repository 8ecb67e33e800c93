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

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// auditThrottle bounds the number of audit records that rejected calls can cause: unauthenticated
// calls, failed logins, denied calls, and rate-limited calls. Up to a certain rate, each rejection
// gets its own record. Further rejections are only counted, and the counts are written to the audit
// log every second. A crash loses at most the counts that are not written yet.
type auditThrottle struct {
	mu      sync.Mutex
	pending map[countKey]*tally
}

// countKey groups rejected calls: all calls with the same key are counted in one audit record.
type countKey struct {
	principal, action, detail string
	decision                  fsm.Decision
}

// tally counts the rejected calls with one countKey. It also keeps a few of their source networks
// and resources as examples for the audit record.
type tally struct {
	count     uint32
	sources   []string // sample of source networks
	resources []string
}

// maxExamples is the maximum length of each example list in a tally.
const maxExamples = 8

func (t *tally) add(other tally) {
	t.count += min(other.count, 1<<32-1-t.count)
	t.sources = addExamples(t.sources, other.sources)
	t.resources = addExamples(t.resources, other.resources)
}

// addExamples appends more examples to list, and keeps only the newest maxExamples.
func addExamples(list, more []string) []string {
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

// addr returns the source network if there was only one, and otherwise the zero address.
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
	maxPendingCounts = 1024 // beyond this many counters, all further principals share one counter
	// audit records per Raft command, limited so that followers can forward the command
	countsPerCommand = 8
	flushInterval    = time.Second
	anonymousText    = "anonymous"
	actionAuth       = "authenticate"
	actionAuthorize  = "authorize"
	actionLogin      = "login"
	actionUnseal     = "cluster.unseal"
	detailNoToken    = "no valid token"
	detailStopped    = "stopped by the rate limit"
	detailForged     = "not decided: a stored record was changed outside the cluster"
	detailElsewhere  = "of more principals than are told apart"
)

func (th *auditThrottle) count(k countKey, from netip.Addr, resources ...string) {
	th.add(k, tally{count: 1, sources: []string{limit.Network(from).String()}, resources: resources})
}

func (th *auditThrottle) add(k countKey, t tally) {
	th.mu.Lock()
	defer th.mu.Unlock()
	if th.pending[k] == nil && len(th.pending) >= maxPendingCounts {
		k = countKey{principal: anonymousText, action: actionAuth, detail: detailElsewhere, decision: k.decision}
	}
	have := th.pending[k]
	if have == nil {
		have = new(tally)
		th.pending[k] = have
	}
	have.add(t)
}

// LimitCeremony applies the rate limit for key ceremonies, which are the Init and Unseal calls. It
// returns an error if the limit is exceeded.
func (g *Gate) LimitCeremony(ctx context.Context) error {
	return g.limiter.AllowCeremony(ClientAddr(ctx))
}

// CountRejectedShare counts an invalid key share. The count is later written to the audit log.
func (g *Gate) CountRejectedShare(ctx context.Context) {
	g.throttle.count(countKey{
		principal: anonymousText, action: actionUnseal, decision: fsm.Failed, detail: "share rejected",
	}, ClientAddr(ctx))
}

// Reasons for CountRejected.
const (
	TooManyConnections = "too many connections are open"
	TooManyCalls       = "too many concurrent calls"
	TooManyBytes       = "too many large messages are being received"
	TooManyResponses   = "too many responses are unread"
	CPUBudgetExceeded  = "the network has exhausted its CPU budget"
	TimedOut           = "the call took too long to arrive or to finish"
)

// CountRejected counts a rejected connection or call. The count is later written to the audit log.
// The principal argument is the owner of the call's token, or "".
func (g *Gate) CountRejected(addr netip.Addr, principal, why string) {
	g.throttle.count(countKey{
		principal: cmp.Or(principal, anonymousText), action: actionAuth, decision: fsm.Failed, detail: why,
	}, addr)
}

// countRateLimited counts a call that exceeded its principal's rate limit.
func (th *auditThrottle) countRateLimited(a *Attempt, decision fsm.Decision) {
	th.count(countKey{
		principal: a.Caller.Name, action: string(a.Subjects[0].Action), decision: decision, detail: detailStopped,
	}, a.origin.addr, a.subjectNames()...)
}

// countForged counts a call that failed because a stored object was tampered with outside the
// cluster. It ignores other errors.
func (g *Gate) countForged(a *Attempt, err error) {
	if !errors.Is(err, keyring.ErrMAC) {
		return
	}
	g.metrics.forgedRecords.Inc()
	g.node.ReportForged() // the error need not come from View.VerifyMAC
	k := countKey{principal: anonymousText, action: actionAuth, decision: fsm.Failed, detail: detailForged}
	if a.Caller != nil {
		k.principal, k.action = a.Caller.Name, actionAuthorize
	}
	if len(a.Subjects) > 0 {
		k.action = string(a.Subjects[0].Action)
	}
	g.throttle.count(k, a.origin.addr, a.subjectNames()...)
}

// recordRejection commits the audit records of a denied or failed call. It only increments a
// counter instead if the caller has caused too many of these records, if the caller's vault has
// exceeded its request rate, or if the disks are full.
//
// Those three cases are not errors, because the client must receive the original rejection. An
// agent that received a different error would keep using its secret values.
func (g *Gate) recordRejection(
	ctx context.Context, c *Call, a *Attempt, decision fsm.Decision, build func() ([]fsm.Audit, error),
) error {
	if a.overQuota || a.Caller.limits.AllowDenial(g.clock(), len(a.Subjects)) != nil {
		g.throttle.countRateLimited(a, decision)
		return g.confirmDecision(ctx, a)
	}
	audits, err := build()
	if err != nil {
		return err
	}
	if err := g.record(ctx, c, a, audits); !errors.Is(err, cluster.ErrDiskFull) {
		return err
	}
	g.throttle.count(countKey{
		principal: a.Caller.Name, action: string(a.Subjects[0].Action), decision: decision,
		detail: "rejected while the disks were full",
	}, a.origin.addr, a.subjectNames()...)
	return g.confirmDecision(ctx, a)
}

// drain returns the pending counts, including those of the rate limiter, and resets them.
func (th *auditThrottle) drain(limiter *ratelimit.Limiter) []pendingCount {
	unauthenticated, logins, ceremonies := limiter.Drain()
	for _, l := range []struct {
		action   string
		rejected []limit.Flood
	}{{actionAuth, unauthenticated}, {actionLogin, logins}, {actionUnseal, ceremonies}} {
		for _, rejected := range l.rejected {
			t := tally{count: uint32(min(rejected.Count, 1<<32-1)), sources: rejected.Sources}
			if rejected.By == limit.ByPair || rejected.By == limit.ByAccount {
				t.resources = []string{rejected.Key}
			}
			th.add(countKey{principal: anonymousText, action: l.action, decision: fsm.Failed, detail: detailStopped}, t)
		}
	}
	th.mu.Lock()
	defer th.mu.Unlock()
	out := make([]pendingCount, 0, len(th.pending))
	for k, t := range th.pending {
		out = append(out, pendingCount{countKey: k, tally: *t})
	}
	clear(th.pending)
	return out
}

type pendingCount struct {
	countKey
	tally
}

// Run periodically writes the counts of rejected calls to the audit log until ctx is done, and then
// flushes them one last time. It also learns from the audit log which client networks have logged
// in recently.
func (g *Gate) Run(ctx context.Context) {
	tick := time.NewTicker(flushInterval)
	defer tick.Stop()
	for read := uint64(0); ; {
		select {
		case <-tick.C:
			read = g.learnLogins(read)
			g.flushCounts(ctx, false)
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), flushInterval)
			defer cancel()
			g.flushCounts(last, true)
			return
		}
	}
}

// flushCounts commits the pending counts of rejected calls as audit records. If a commit fails, its
// counts stay pending. The records are normally rate limited. Set `last` for the final flush before
// shutdown, which ignores the limit.
func (g *Gate) flushCounts(ctx context.Context, last bool) {
	store := g.node.Store()
	c, ok := store.Cluster()
	if !ok || c.Sealed {
		return
	}
	keys, err := g.node.Keyring()
	if err != nil && !errors.Is(err, cluster.ErrSealed) || err != nil && g.node.IsLeader() {
		return // without its keys, a leader can't commit these audit records
	}
	v := View{Store: store, Keys: keys, Cluster: c, gate: g}
	if _, known := g.node.Leader(); !known {
		return
	}
	byPrincipal := make(map[string][]pendingCount)
	for _, c := range g.throttle.drain(g.limiter) {
		anonymous := c.principal == anonymousText
		if keys == nil && (!anonymous || c.decision != fsm.Failed) || !last && !g.mayAuditCount(c.principal) {
			g.throttle.add(c.countKey, c.tally) // keep the count for a later flush
			continue
		}
		byPrincipal[c.principal] = append(byPrincipal[c.principal], c)
	}
	for _, counts := range byPrincipal {
		for group := range slices.Chunk(counts, countsPerCommand) {
			if err := g.recordCounts(ctx, v, group); err != nil {
				for _, c := range group {
					g.throttle.add(c.countKey, c.tally)
				}
				if !errors.Is(err, cluster.ErrDiskFull) { // a line every second could fill the same disk
					g.log.Warn("counts of rejected requests could not be recorded yet", "error", err)
				}
			}
		}
	}
}

func (g *Gate) mayAuditCount(principal string) bool {
	if principal == anonymousText {
		return g.limiter.MayAuditAnonymous()
	}
	return g.limiter.Principal(principal).MayAuditCount(g.clock())
}

// recordCounts commits the counts of one principal. If the outcome of the commit is unknown, the
// counts may be recorded twice, but they are never lost.
func (g *Gate) recordCounts(ctx context.Context, v View, counts []pendingCount) error {
	audits := make([]fsm.Audit, 0, len(counts))
	for _, c := range counts {
		resource := ""
		if c.action == actionLogin {
			c.resources = slices.Clone(c.resources)
			for i, account := range c.resources {
				c.resources[i] = knownAccount(v.Store, account)
			}
			if len(c.resources) == 1 {
				resource = c.resources[0]
			}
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

// knownAccount returns the account name for an audit record. It replaces an
// unknown name with "?", because users sometimes type their password into the name field.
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
