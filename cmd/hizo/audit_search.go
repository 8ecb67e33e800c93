package main

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type auditSearchCmd struct {
	Principal string `placeholder:"P" help:"Only requests of this identity: user/NAME, workload/NAME or node/NAME."`
	Resource  string `placeholder:"VAULT/PATH" help:"Only requests on this resource; with a slash at the end: on everything below it."`
	Action    string `placeholder:"A" help:"Only this action, such as reveal, inject or login."`
	Decision  string `placeholder:"D" help:"Only this decision: allowed, denied or failed."`
	Since     moment `placeholder:"T" help:"Only records from this time on: 2026-01-31, 2026-01-31T15:04:05Z, or how long ago: 90m, 12h, 7d."`
	Until     moment `placeholder:"T" help:"Only records up to this time."`
	Limit     int    `default:"100" help:"Show at most this many records; 0: all."`
}

func (c *auditSearchCmd) Run(s *session, cl *client.Client) error {
	found := &hizov1.SearchResponse{}
	var continuation []byte
	for {
		page, err := cl.Audit().Search(s.ctx, &hizov1.SearchRequest{
			Principal: c.Principal, Resource: c.Resource, Action: c.Action, Decision: c.Decision,
			SinceUnixMs: int64(c.Since), UntilUnixMs: int64(c.Until), Limit: pageSize(c.Limit, len(found.Records)), Before: found.NextBefore,
			Continuation: continuation,
		})
		if err != nil {
			return err
		}
		found.Records = append(found.Records, page.GetRecords()...)
		found.NextBefore, continuation = page.GetNextBefore(), page.GetContinuation()
		if found.NextBefore == 0 || c.Limit > 0 && len(found.Records) >= c.Limit {
			break
		}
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
