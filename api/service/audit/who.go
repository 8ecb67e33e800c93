package audit

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Who lists the principals that received a secret, a lease role's credentials, or a pipeline's
// encrypted variables. The list includes jobs in other vaults with which the value was shared.
func (s *Service) Who(ctx context.Context, asked *hizov1.WhoRequest) (*hizov1.WhoResponse, error) {
	req := proto.CloneOf(asked)
	req.Limit, req.Continuation = 0, nil
	of, err := name.ParseResource(req.Resource)
	if err != nil {
		return nil, err
	}
	detail := fmt.Sprint("who got ", of)
	if req.Field != "" {
		detail += ", one field" // omit the field name, which may be a secret pasted by mistake
	}
	t := gate.Subject{Action: policy.AuditReleases, Resource: policy.Vault(of.Vault)}
	q, err := s.beginRequest(ctx, t, detail, req, asked.GetContinuation(), req.Field, req.Principal,
		strings.Join(req.How, ","))
	if err == nil && req.Before == 0 {
		err = q.checkWho(req)
	}
	if err != nil {
		return nil, err
	}
	query := fsm.AuditQuery{
		// include backups, whose audit records have the resource "cluster"
		Resources:  []string{req.Resource, "cluster"},
		Principals: ifGiven(req.Principal), Actions: auditquery.ReleaseActions(req.How...),
		Where: func(rec fsm.AuditRecord) bool {
			if req.Version != 0 && rec.Version != 0 && rec.Version != req.Version {
				return false
			}
			field, _ := auditquery.ReleasedPart(rec.Detail)
			return (req.Field == "" || field == "" || field == req.Field) && auditquery.IsRelease(rec)
		},
	}
	stored, out := storedSince(q.Store, of, req.Version), &hizov1.WhoResponse{}
	out.Releases, out.NextBefore, err = fillResultPage(s.limits, asked.GetLimit(), q.records(query),
		func(rec fsm.AuditRecord) []*hizov1.Release {
			r := auditquery.ParseRelease(rec)
			switch {
			case r == nil, len(req.How) > 0 && !slices.Contains(req.How, r.How),
				r.How == auditquery.HowBackup && rec.Time < stored, r.How != auditquery.HowBackup && req.Version != 0 &&
					r.Version == 0:
				return nil
			}
			if r.How == auditquery.HowBackup && !q.clusterWide() {
				r.Detail = "" // it describes the backup of the whole cluster
			}
			q.hideForeignRun(r)
			whole := s.recordToProto(q.Result, rec)
			r.Resource, r.ClientAddress, r.Reason = req.Resource, whole.ClientAddress, whole.Reason
			return []*hizov1.Release{r}
		})
	if err != nil {
		return nil, err
	}
	if _, err := s.gate.Recheck(ctx, q.Result, &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.AuditRead)},
	}); err != nil {
		for _, r := range out.Releases {
			r.ClientAddress, r.Reason = "", ""
		}
	}
	req.Before = out.NextBefore
	if out.Continuation, out.Gap, err = q.finish(); err != nil {
		return nil, err
	}
	return out, nil
}

// hideForeignRun clears the pipeline and detail fields of r if the recipient is a job of a vault
// that the caller may not query. A job is a workload, or a user who runs a pipeline. A team that
// shares a secret thus learns who received it, but not the names of the other team's pipelines or
// groups.
func (q *auditRequest) hideForeignRun(r *hizov1.Release) {
	recipient, _ := name.ParsePrincipal(r.Principal)
	if vault := cmp.Or(recipient.Vault(), name.VaultOf(r.AsPipeline)); vault != "" && !q.vaults.Has(vault) {
		r.AsPipeline, r.Detail = "", ""
	}
}

// storedSince returns the earliest time at which a backup could contain a value of the given
// resource, or 0 if that time is unknown. For a lease role, it returns math.MaxInt64, because lease
// credentials are never stored.
func storedSince(store *fsm.Store, of name.Resource, version uint32) int64 {
	versions := store.Versions(of.Vault, of.Path)
	if _, ok := store.Pipeline(of.Vault, of.Path); ok && version == 0 {
		return 0 // an older, deleted pipeline may have had the same name
	}
	if _, ok := store.LeaseRole(of.Vault, of.Path); ok && len(versions) == 0 {
		return math.MaxInt64
	}
	if store.Index(fsm.ObjClock) != 0 {
		return 0 // cluster time was once set back, so record timestamps are not in order
	}
	for _, v := range versions {
		if v.Number == max(version, 1) {
			return v.Created
		}
	}
	return 0
}
