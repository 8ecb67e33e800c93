package audit

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// longestLogin is the maximum time for which a token can be used after the login that issued it.
const longestLogin = 24 * time.Hour

// What lists the secret values that a principal received. Each value appears at most once per page,
// but a whole secret can be two values (see versionJudge.judge).
//
// A vault's SecurityEngineer sees every value that the vault's workloads received. If the principal
// is a user or a node, the SecurityEngineer sees only values that belong to their own vaults or
// were delivered to those vaults' pipelines.
func (s *Service) What(ctx context.Context, asked *hizov1.WhatRequest) (*hizov1.WhatResponse, error) {
	req := proto.CloneOf(asked)
	req.Limit, req.Continuation = 0, nil
	if req.Principal == "" || strings.HasSuffix(req.Principal, "/") {
		return nil, apierror.Invalid("principal", "name a principal: user/NAME or workload/VAULT/NAME")
	}
	who, _ := name.ParsePrincipal(req.Principal) // checkPrincipal reports an invalid name
	t := gate.OnVault(policy.AuditReleases, who.Vault())
	t.Name = "" // the record's detail names the principal
	// Filtering by claim reads the encrypted part of audit records, so it requires the AuditRead
	// permission.
	if req.Claim != "" {
		t = gate.OnSystem(policy.AuditRead)
	}
	detail := "what a principal got" // omit the caller's input, which may be a secret pasted by mistake
	if kind, _, _ := strings.Cut(req.Principal, "/"); kind == "user" || kind == "workload" || kind == "node" {
		detail = fmt.Sprintf("what %+.100q got", s.gate.KnownName(req.Principal))
	}
	q, err := s.beginRequest(ctx, t, detail, req, asked.GetContinuation(), req.Principal, req.Claim)
	if err == nil && req.Before == 0 {
		err = q.checkPrincipal(req.Principal)
	}
	if err != nil {
		return nil, err
	}
	tokens, err := q.tokensWithClaim(req)
	if err != nil {
		return nil, err
	}
	query := fsm.AuditQuery{
		Principals: []string{req.Principal}, Where: auditquery.IsRelease, Distinct: tokens == nil,
		Actions: auditquery.ReleaseActions(auditquery.HowReveal, auditquery.HowInject, auditquery.HowOpen,
			auditquery.HowLease, auditquery.HowConnect, auditquery.HowCheck, auditquery.HowAdmin,
			auditquery.HowRotation),
	}
	if who.Vault() == "" && !q.clusterWide() {
		query.Where = func(rec fsm.AuditRecord) bool {
			return auditquery.IsRelease(rec) && (q.vaults.Has(name.VaultOf(rec.Resource)) ||
				q.vaults.Has(name.VaultOf(gate.PipelineFromDetail(rec.Detail))))
		}
	}
	a, err := q.recheck()
	if err != nil {
		return nil, err
	}
	versions := versionJudge{Attempt: a}
	since, until := q.loginTimeRange(tokens)
	seen, out := map[string]bool{}, &hizov1.WhatResponse{}
	out.Values, out.NextBefore, err = fillResultPage(s.limits, asked.GetLimit(), auditquery.FindRecords(q.ctx, q.Store,
		query, since, until, req.Before), func(rec fsm.AuditRecord) []*hizov1.ReceivedValue {
		r := auditquery.ParseRelease(rec)
		if r == nil || r.How == auditquery.HowCompare {
			return nil
		}
		foreign := !q.vaults.Has(name.VaultOf(r.Resource))
		if upstream := auditquery.UpstreamOf(r.Detail); foreign && upstream != "" {
			// The other vault shared only the upstream, so report the upstream and hide the name of
			// the credential behind it.
			r.Resource, r.Field, r.Version = upstream, "", 0
		}
		key := fmt.Sprintf("%s@%d#%s:%s", r.Resource, r.Version, r.Field, r.Id)
		if !foreign && r.Version != 0 && isPurged(q.Store, r) {
			key += "purged"
		}
		if seen[key] {
			return nil
		}
		if tokens != nil {
			// Skip the record if the token that made the recorded request lacks the requested
			// claim. Keep a record that cannot be decrypted, because its token is unknown.
			if part, err := q.ReadPrivate(rec); err == nil && tokens[loginKey(rec, part.Claims)] == 0 {
				return nil
			}
		}
		seen[key] = true
		q.hideForeignRun(r)
		v := &hizov1.ReceivedValue{Key: key, Last: r}
		switch {
		case isLease(r):
			v.State, v.Remedy, v.Why = leaseValidity(q.Store, r)
		case foreign: // the value's history belongs to the other vault
			v.State, v.Remedy, v.Why = "unknown", "replace",
				"it was shared by the vault "+name.VaultOf(r.Resource)+": tell a SecurityEngineer there"
		case r.How == auditquery.HowOpen:
			v.State, v.Remedy, v.Why = "unknown", "replace",
				"an encrypted variable works until it is changed where it is checked"
			if strings.HasPrefix(r.Field, auditquery.DetailIDToken) {
				v.State, v.Remedy, v.Why = idTokenValidity(r, q.Now)
			}
		default:
			return versions.judge(v)
		}
		return []*hizov1.ReceivedValue{v}
	})
	if err == nil {
		err = q.markRetired(versions.replaced)
	}
	if err != nil {
		return nil, err
	}
	req.Before = out.NextBefore
	if out.Continuation, out.Gap, err = q.finish(); err != nil {
		return nil, err
	}
	return out, nil
}

// loginKey identifies the login that an audit record belongs to. The key is the "token" claim, or
// the record's sequence number for a job that started without a token.
func loginKey(rec fsm.AuditRecord, claims map[string]string) string {
	return cmp.Or(claims["token"], fmt.Sprint("record ", rec.Seq))
}

// loginTimeRange narrows the query's time range to the period in which the tokens could have been
// used, to avoid decrypting records outside that period.
func (q *auditRequest) loginTimeRange(tokens map[string]int64) (since, until int64) {
	since, until = q.req.GetSinceUnixMs(), q.req.GetUntilUnixMs()
	// Keep the full range if there is no token filter, or if cluster time was ever set back. In the
	// latter case, record timestamps are not in order.
	if tokens == nil || q.Store.Index(fsm.ObjClock) != 0 {
		return since, until
	}
	times := slices.Collect(maps.Values(tokens))
	// Add an hour for requests that were still running when their token expired.
	end := slices.Max(times) + (longestLogin + time.Hour).Milliseconds()
	return max(since, slices.Min(times)), min(cmp.Or(until, end), end)
}

// tokensWithClaim finds the tokens that have the requested claim. It searches login records,
// because only they contain claims. The result maps each token's loginKey to its login time. It is
// nil if the request has no claim filter.
func (q *auditRequest) tokensWithClaim(req *hizov1.WhatRequest) (map[string]int64, error) {
	if req.Claim == "" {
		return nil, nil
	}
	tokens, others := map[string]int64{}, map[string]bool{}
	logins := fsm.AuditQuery{
		Principals: []string{req.Principal}, Actions: []string{"login"}, Where: auditquery.Succeeded,
	}
	for rec, err := range auditquery.FindRecords(q.ctx, q.Store, logins,
		max(0, req.SinceUnixMs-longestLogin.Milliseconds()), req.UntilUnixMs, 0) {
		if err != nil {
			return nil, err
		}
		part, _ := q.ReadPrivate(rec) // treat a record that can't be decrypted as having no claims
		for key, value := range part.Claims {
			if claim, ok := strings.CutPrefix(key+"="+value, "claim."); ok && claim == req.Claim {
				tokens[loginKey(rec, part.Claims)] = rec.Time
			} else if ok && len(others) < maxCandidates {
				others[claim] = true
			}
		}
	}
	if len(tokens) == 0 {
		rejection := unknownName("claim", req.Claim, slices.Collect(maps.Keys(others)))
		rejection.Message = "for this principal and time, " + rejection.Message
		return nil, rejection
	}
	return tokens, nil
}
