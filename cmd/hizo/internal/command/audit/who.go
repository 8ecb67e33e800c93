package audit

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type whoCmd struct {
	Secret    cli.SecretName `arg:"" name:"vault/path" help:"Secret, lease role, or pipeline with encrypted variables to report on."`
	Field     string         `placeholder:"F" help:"Filter by field or encrypted variable."`
	Version   uint32         `placeholder:"N" help:"Filter by secret version."`
	Principal string         `placeholder:"P" help:"Filter by the identity that received the value."`
	How       []string       `placeholder:"WAY" help:"Filter by access method: reveal, compare, inject, open, lease, connect, upstream.check, lease.admin, rotation or backup."`
	cli.TimeRange
	Limit int `default:"100" help:"Maximum number of results; 0 shows all."`
}

func (c *whoCmd) Run(s *cli.Session, cl *client.Client) error {
	query := &hizov1.WhoRequest{
		Resource: c.Secret.String(), Field: c.Field, Version: c.Version, Principal: c.Principal, How: c.How,
		SinceUnixMs: int64(c.Since), UntilUnixMs: int64(c.Until),
	}
	found := &hizov1.WhoResponse{}
	for more := true; more; more = found.NextBefore != 0 && (c.Limit <= 0 || len(found.Releases) < c.Limit) {
		query.Limit = cli.PageSize(c.Limit, len(found.Releases))
		page, err := cl.Audit().Who(s.Ctx, query)
		if err != nil {
			return err
		}
		found.Releases, found.NextBefore, found.Gap = append(found.Releases,
			page.Releases...), page.NextBefore, page.Gap
		query.Before, query.Continuation = page.NextBefore, page.Continuation
	}
	t := cli.Table{Head: []string{"SEQUENCE", "TIME", "PRINCIPAL", "HOW", "VERSION", "FIELD", "DETAIL"}}
	if slices.ContainsFunc(found.Releases, func(r *hizov1.Release) bool { return r.ClientAddress+r.Reason != "" }) {
		t.Head = append(t.Head, "ADDRESS", "REASON")
	}
	for _, r := range found.Releases {
		row := []string{
			fmt.Sprint(r.Sequence), cli.FormatTimeMilli(r.TimeUnixMs), r.Principal, r.How, cli.FormatVersion(r.Version),
			cmp.Or(r.Field, "*"), cli.OrDash(releaseDetail(r)),
			cli.OrDash(r.ClientAddress), r.Reason,
		}
		t.Add(row[:len(t.Head)]...)
	}
	noteIncomplete(s, found.NextBefore, found.Gap)
	return s.Show(found, t)
}

// releaseDetail returns the DETAIL column of a release. The records of backups and restores hold
// hundreds of characters of keys and hashes, which would push the other columns off the screen.
// They remain in the JSON output and in `hizo audit search`.
func releaseDetail(r *hizov1.Release) string {
	if r.How != "backup" {
		return r.Detail
	}
	for word := range strings.FieldsSeq(r.Detail) {
		if name, ok := strings.CutPrefix(word, "name="); ok {
			return name
		}
		if digest, ok := strings.CutPrefix(word, "backup="); ok {
			return fmt.Sprintf("restore of the backup with sha256 %.16s…", digest)
		}
	}
	return r.Detail
}
