package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type auditSearchCmd struct {
	Principal  string       `placeholder:"P" help:"Only requests of this identity: user/NAME, workload/NAME or node/NAME."`
	Resource   string       `placeholder:"VAULT/PATH" help:"Only requests on this resource; with a slash at the end: on everything below it."`
	Action     string       `placeholder:"A" help:"Only this action, such as reveal, inject or login."`
	Decision   string       `placeholder:"D" help:"Only this decision: allowed, denied or failed."`
	AsPipeline pipelineName `placeholder:"VAULT/NAME" help:"Only requests that people made as this pipeline."`
	Claim      claimFlag    `placeholder:"NAME=VALUE" help:"Only logins that have kept this claim, such as slurm.job=42, and their requests."`
	Since      moment       `placeholder:"T" help:"Only records from this time on: 2026-01-31, 2026-01-31T15:04:05Z, or how long ago: 90m, 12h, 7d."`
	Until      moment       `placeholder:"T" help:"Only records up to this time."`
	Limit      int          `default:"100" help:"Show at most this many records; 0: all."`
}

func (c *auditSearchCmd) Run(s *session, cl *client.Client) error {
	question := &hizov1.SearchRequest{
		Principal: c.Principal, Resource: c.Resource, Action: c.Action, Decision: c.Decision, SinceUnixMs: int64(c.Since), UntilUnixMs: int64(c.Until),
	}
	if c.AsPipeline.Name != "" {
		question.AsPipeline = c.AsPipeline.String()
	}
	var found *hizov1.SearchResponse
	var err error
	if c.Claim != "" {
		found, err = c.searchByClaim(s, cl, question)
	} else {
		found, err = s.searchAudit(cl, question, c.Limit, nil)
	}
	if err == nil && len(found.Records) == 0 {
		err = c.unknownWord(found.GetKnownActions())
	}
	if err != nil {
		return err
	}
	t := table{head: recordHead}
	for _, r := range found.GetRecords() {
		t.add(recordRow(r)...)
	}
	if s.g.Format == "table" && found.GetNextBefore() != 0 {
		s.note("there may be more: raise --limit")
	}
	return s.show(found, t)
}

// searchAudit gets up to limit records (0: all), page by page. If keep is not nil, it selects among them.
func (s *session) searchAudit(cl *client.Client, question *hizov1.SearchRequest, limit int, keep func(*hizov1.AuditRecord) bool) (*hizov1.SearchResponse, error) {
	found := &hizov1.SearchResponse{}
	for {
		if keep == nil {
			question.Limit = pageSize(limit, len(found.Records))
		}
		page, err := cl.Audit().Search(s.ctx, question)
		if err != nil {
			return nil, err
		}
		for _, r := range page.GetRecords() {
			if keep != nil && !keep(r) {
				continue
			}
			if limit > 0 && len(found.Records) == limit {
				found.NextBefore = r.GetSequence() + 1
				return found, nil
			}
			found.Records = append(found.Records, r)
		}
		found.NextBefore, found.KnownActions = page.GetNextBefore(), page.GetKnownActions()
		if found.NextBefore == 0 || limit > 0 && len(found.Records) == limit {
			return found, nil
		}
		question.Before, question.Continuation = page.GetNextBefore(), page.GetContinuation()
	}
}

// longestLogin is how long before a request its login can have been, as the server has it.
const longestLogin = 24 * time.Hour

// searchByClaim finds the logins first, and then the records of their tokens. Only the record of a login has its claims, which
// keeps the log small.
func (c *auditSearchCmd) searchByClaim(s *session, cl *client.Client, question *hizov1.SearchRequest) (*hizov1.SearchResponse, error) {
	logins, err := s.searchAudit(cl, &hizov1.SearchRequest{
		Principal: c.Principal, Action: "login", Decision: "allowed", Claim: string(c.Claim),
		SinceUnixMs: max(0, int64(c.Since)-longestLogin.Milliseconds()), UntilUnixMs: int64(c.Until),
	}, 0, c.Claim.isIn) // an older server does not select by claims
	if len(logins.GetRecords()) == 0 {
		return logins, err
	}
	tokens, principals, first := map[string]bool{}, map[string]bool{}, logins.Records[0].GetTimeUnixMs()
	for _, r := range logins.Records {
		tokens[r.GetClaims()["token"]], principals[r.GetPrincipal()], first = true, true, min(first, r.GetTimeUnixMs())
	}
	if len(principals) == 1 {
		question.Principal = logins.Records[0].GetPrincipal()
	}
	question.SinceUnixMs = max(question.SinceUnixMs, first)
	return s.searchAudit(cl, question, c.Limit, func(r *hizov1.AuditRecord) bool {
		return principals[r.GetPrincipal()] && tokens[r.GetClaims()["token"]]
	})
}

// auditSynonyms has the audit log's words for those that other tools use.
var auditSynonyms = map[string][]string{
	"read": {"reveal", "inject"}, "get": {"reveal", "inject"}, "export": {"reveal", "audit.export"}, "run": {"inject"},
	"write": {"put"}, "set": {"put"}, "update": {"put"}, "logout": {"token.revoke"},
	"refused": {"denied"}, "rejected": {"denied"}, "forbidden": {"denied"}, "deny": {"denied"},
	"ok": {"allowed"}, "granted": {"allowed"}, "permitted": {"allowed"}, "success": {"allowed"}, "error": {"failed"},
}

// unknownWord returns an error if a filter can't match any record, because an empty table would mean "nobody did that".
// It is called after a search that found nothing, so it never hides a record of another release. actions is empty if the cluster
// knows the action.
func (c *auditSearchCmd) unknownWord(actions []string) error {
	meant := func(word string, known []string) []string {
		if same := auditSynonyms[strings.ToLower(word)]; len(same) > 0 && slices.Contains(known, same[0]) {
			return same
		}
		near, _ := nearest(word, known)
		return near
	}
	unknown := func(flag, word string, meant ...string) error {
		return fmt.Errorf("no record has the %s %q: %s", flag, word, didYouMean(meant))
	}
	if len(actions) > 0 {
		return unknown("action", c.Action, meant(c.Action, actions)...)
	}
	if known := []string{"allowed", "denied", "failed"}; c.Decision != "" && !slices.Contains(known, c.Decision) {
		return unknown("decision", c.Decision, meant(c.Decision, known)...)
	}
	kinds := []string{"user", "workload", "node"}
	switch kind, who, ok := strings.Cut(c.Principal, "/"); {
	case c.Principal == "" || c.Principal == "anonymous":
	case !ok:
		return unknown("principal", c.Principal, "user/"+c.Principal, "workload/"+c.Principal)
	case !slices.Contains(kinds, kind):
		return unknown("principal", c.Principal, meant(kind, kinds)[0]+"/"+who)
	}
	resource := c.Resource
	if _, rest, ok := strings.Cut(resource, "://"); ok {
		resource = rest
	}
	if i := strings.IndexAny(resource, "#@*"); i >= 0 && !strings.HasPrefix(resource, "user/") {
		resource = resource[:i]
	}
	if resource != c.Resource {
		return unknown("resource", c.Resource, resource)
	}
	return nil
}
