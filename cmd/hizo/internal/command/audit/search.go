package audit

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type searchCmd struct {
	Principal  string           `placeholder:"P" help:"Filter by identity (user/NAME, workload/VAULT/NAME or node/NAME)."`
	Resource   string           `placeholder:"VAULT/PATH" help:"Filter by resource. Add a trailing slash to include everything below it."`
	Action     []string         `placeholder:"A" help:"Filter by action, such as reveal, inject or login."`
	Decision   string           `placeholder:"D" help:"Filter by decision: allowed, denied or failed."`
	AsPipeline cli.PipelineName `placeholder:"VAULT/NAME" help:"Show only requests that users made as this pipeline."`
	Claim      cli.ClaimFlag    `placeholder:"NAME=VALUE" help:"Show only logins with this claim, such as slurm.job=42, and their requests."`
	cli.TimeRange
	ReleasesAndDenials bool `help:"Show only records of released values and of denied or failed requests."`
	Limit              int  `default:"100" help:"Maximum number of results; 0 shows all."`
}

func (c *searchCmd) Run(s *cli.Session, cl *client.Client) error {
	query := &hizov1.SearchRequest{
		Principal: c.Principal, Resource: c.Resource, Action: strings.Join(c.Action, ","), Decision: c.Decision,
		SinceUnixMs: int64(c.Since), UntilUnixMs: int64(c.Until), ReleasesAndDenials: c.ReleasesAndDenials,
	}
	if c.AsPipeline.Name != "" {
		query.AsPipeline = c.AsPipeline.String()
	}
	var found *hizov1.SearchResponse
	var err error
	if c.Claim != "" {
		found, err = c.searchByClaim(s, cl, query)
	} else {
		found, err = searchAudit(s, cl, query, c.Limit, nil)
	}
	if err != nil {
		return err
	}
	t := cli.Table{Head: RecordHead}
	for _, r := range found.GetRecords() {
		t.Add(RecordRow(r)...)
	}
	noteIncomplete(s, found.NextBefore, found.Gap)
	return s.Show(found, t)
}

// searchAudit fetches up to `limit` audit records, page by page. A limit of 0 means all records.
// The optional `keep` function filters the records. Records that share a sequence number are always
// returned together, so the result can exceed the limit.
func searchAudit(
	s *cli.Session, cl *client.Client, query *hizov1.SearchRequest, limit int, keep func(*hizov1.AuditRecord) bool,
) (*hizov1.SearchResponse, error) {
	found := &hizov1.SearchResponse{}
	for {
		if keep == nil {
			query.Limit = cli.PageSize(limit, len(found.Records))
		}
		page, err := cl.Audit().Search(s.Ctx, query)
		if err != nil {
			return nil, err
		}
		found.Gap = page.GetGap()
		for _, r := range page.GetRecords() {
			if keep != nil && !keep(r) {
				continue
			}
			if n := len(found.Records); limit > 0 && n >= limit && found.Records[n-1].Sequence != r.Sequence {
				found.NextBefore = r.GetSequence() + 1
				return found, nil
			}
			found.Records = append(found.Records, r)
		}
		found.NextBefore = page.GetNextBefore()
		if found.NextBefore == 0 || limit > 0 && len(found.Records) >= limit {
			return found, nil
		}
		query.Before, query.Continuation = page.GetNextBefore(), page.GetContinuation()
	}
}

// maxTokenLifetime is the longest token lifetime that the server allows. So the login that issued a
// request's token happened at most this long before the request.
const maxTokenLifetime = 24 * time.Hour

// searchByClaim finds the audit records of callers who logged in with a given identity claim. Only
// login records contain claims. So it first finds the matching logins, and then the requests made
// with the tokens from those logins.
func (c *searchCmd) searchByClaim(
	s *cli.Session, cl *client.Client, query *hizov1.SearchRequest,
) (*hizov1.SearchResponse, error) {
	logins, err := searchAudit(s, cl, &hizov1.SearchRequest{
		Principal: c.Principal, Action: "login", Decision: "allowed", Claim: string(c.Claim),
		SinceUnixMs: max(0, int64(c.Since)-maxTokenLifetime.Milliseconds()), UntilUnixMs: int64(c.Until),
	}, 0, nil)
	if len(logins.GetRecords()) == 0 {
		if err == nil { // run the query anyway, so that the cluster validates the other filters
			_, err = searchAudit(s, cl, query, 1, nil)
		}
		if err == nil {
			s.Note("no login of that time has this claim")
		}
		return logins, err
	}
	tokens, principals, first := map[string]bool{}, map[string]bool{}, logins.Records[0].GetTimeUnixMs()
	for _, r := range logins.Records {
		tokens[loginKey(r)], principals[r.GetPrincipal()], first = true, true, min(first, r.GetTimeUnixMs())
	}
	if len(principals) == 1 {
		query.Principal = logins.Records[0].GetPrincipal()
	}
	query.SinceUnixMs = max(query.SinceUnixMs, first)
	found, err := searchAudit(s, cl, query, c.Limit, func(r *hizov1.AuditRecord) bool {
		return principals[r.GetPrincipal()] && tokens[loginKey(r)]
	})
	if err == nil {
		found.Gap = logins.Gap
	}
	return found, err
}

// loginKey identifies the login that an audit record belongs to. It returns the ID of the login's
// token. If the login issued no token, it uses the record's sequence number instead.
func loginKey(r *hizov1.AuditRecord) string {
	return cmp.Or(r.GetClaims()["token"], fmt.Sprint("record ", r.GetSequence()))
}

// noteIncomplete tells the user why a search result may be incomplete.
func noteIncomplete(s *cli.Session, nextBefore uint64, gap *hizov1.AuditGap) {
	if s.Flags.Format == "table" && nextBefore != 0 {
		s.Note("there may be more: raise --limit")
	}
	if gap != nil {
		s.Note("the results begin at %s (record %d): earlier records are only in the archive",
			cli.FormatTimeMilli(gap.FirstUnixMs), gap.FirstSequence)
	}
}
