package main

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type auditWhoCmd struct {
	Secret    secretName `arg:"" name:"vault/path" help:"A secret, a lease role, or a pipeline with sealed values."`
	Field     string     `placeholder:"F" help:"Only releases that included this field, or this sealed variable."`
	Version   uint32     `placeholder:"N" help:"Only this version."`
	Principal string     `placeholder:"P" help:"Only releases to this identity."`
	How       []string   `placeholder:"WAY" help:"Only these ways: reveal, compare, inject, open, lease, connect, upstream.check, lease.admin, rotation, backup."`
	period
	Limit int `default:"100" help:"Show at most this many releases; 0: all."`
}

func (c *auditWhoCmd) Run(s *session, cl *client.Client) error {
	question := &hizov1.WhoRequest{
		Resource: c.Secret.String(), Field: c.Field, Version: c.Version, Principal: c.Principal, How: c.How,
		SinceUnixMs: int64(c.Since), UntilUnixMs: int64(c.Until),
	}
	found := &hizov1.WhoResponse{}
	for more := true; more; more = found.NextBefore != 0 && (c.Limit <= 0 || len(found.Releases) < c.Limit) {
		question.Limit = pageSize(c.Limit, len(found.Releases))
		page, err := cl.Audit().Who(s.ctx, question)
		if err != nil {
			return err
		}
		found.Releases, found.NextBefore, found.Gap = append(found.Releases, page.Releases...), page.NextBefore, page.Gap
		question.Before, question.Continuation = page.NextBefore, page.Continuation
	}
	t := table{head: []string{"SEQUENCE", "TIME", "PRINCIPAL", "HOW", "VERSION", "FIELD", "DETAIL"}}
	if slices.ContainsFunc(found.Releases, func(r *hizov1.Release) bool { return r.ClientAddress+r.Reason != "" }) {
		t.head = append(t.head, "ADDRESS", "REASON")
	}
	for _, r := range found.Releases {
		row := []string{
			fmt.Sprint(r.Sequence), clockMilli(r.TimeUnixMs), r.Principal, r.How, number(r.Version), cmp.Or(r.Field, "*"), orDash(r.Detail),
			orDash(r.ClientAddress), r.Reason,
		}
		t.add(row[:len(t.head)]...)
	}
	s.noteIncomplete(found.NextBefore, found.Gap)
	return s.show(found, t)
}
