package api

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/fsm"
)

// The ways in which a value leaves the cluster.
const (
	howReveal   = "reveal"
	howCompare  = "compare" // the caller learns whether two values are equal
	howInject   = "inject"
	howOpen     = "open"
	howLease    = "lease"
	howConnect  = "connect" // a broker got it
	howCheck    = "upstream.check"
	howAdmin    = "lease.admin"
	howRotation = "rotation"
	howBackup   = "backup"
)

// releaseWays has the actions whose records release a value. TestEveryDecryptionIsAccountedFor fails if code is added that may be a
// further way.
var releaseWays = map[string]string{
	string(policy.Reveal): howReveal, string(policy.Inject): howInject, string(policy.Open): howOpen, string(policy.Lease): howLease,
	lease.ActionAdmin: howAdmin, string(policy.RotationUse): howRotation, fsm.ActionBackup: howBackup,
	string(policy.Connect): howConnect, string(policy.UpstreamCheck): howCheck,
}

// Details of records that have one of those actions, and give out no value. Logs contain these texts, so they can't change.
const (
	detailCompared = "compared only: no value is shown"
	detailNoValues = "no values"
	detailRenew    = "renew"
	detailMaking   = "making the user"
	detailCount    = "connections so far " // a number follows
	detailOpens    = "opens connection "   // the same
)

// detailThrough and the name of an upstream begin the detail of a release to its broker. Logs contain this text too.
const detailThrough = "through the upstream "

// releaseActions returns the actions of some ways; without any, those of all.
func releaseActions(ways ...string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(releaseWays)), func(action string) bool {
		how := releaseWays[action]
		return len(ways) > 0 && !slices.Contains(ways, how) && (how != howReveal || !slices.Contains(ways, howCompare))
	})
}

func succeeded(rec fsm.AuditRecord) bool {
	return rec.Decision == fsm.Allowed && rec.Outcome == fsm.CodeOK
}

// released reports whether a record with an action of releaseWays has released something.
func released(rec fsm.AuditRecord) bool {
	detail := ownDetail(rec.Detail)
	return succeeded(rec) && detail != detailNoValues && detail != detailRenew && detail != detailMaking &&
		!strings.HasPrefix(detail, detailCount) && !strings.HasPrefix(detail, detailOpens)
}

// throughUpstream returns the upstream that the detail of a record with the action connect or upstream.check names, or "".
func throughUpstream(detail string) string {
	_, rest, _ := strings.Cut(detail, detailThrough)
	return rest[:strings.IndexAny(rest+" ", ":; ")]
}

// ownDetail is the first part of a detail, behind the pipeline as which a person acted and behind the upstream.
func ownDetail(detail string) string {
	if gate.ActedAs(detail) != "" {
		detail = strings.TrimLeft(detail[strings.IndexAny(detail+":", ":;"):], ":; ")
	}
	if rest, ok := strings.CutPrefix(detail, detailThrough+throughUpstream(detail)); ok {
		detail = strings.TrimLeft(rest, ":; ")
	}
	detail, _, _ = strings.Cut(detail, ";")
	return detail
}

// releasedPart reads "field F …", "variable V seal:DIGEST", "id-token:AUDIENCE" and "lease ID …". Any other detail means all fields.
func releasedPart(detail string) (field, id string) {
	kind, rest, _ := strings.Cut(ownDetail(detail), " ")
	if strings.HasPrefix(kind, idTokenPart) {
		return kind, ""
	}
	word, rest, _ := strings.Cut(rest, " ")
	switch kind {
	case "field":
		return word, ""
	case "variable":
		return word, strings.TrimPrefix(rest, sealSource(nil))
	case "lease":
		return "", word
	}
	return "", ""
}

// releaseOf describes a record that is released, without its private part. It returns nil for the record of a person who has named
// the admin secret of a rotation: only the leader gets that value.
func releaseOf(rec fsm.AuditRecord) *hizov1.Release {
	r := &hizov1.Release{
		Sequence: rec.Seq, TimeUnixMs: rec.Time, Principal: rec.Principal, How: releaseWays[rec.Action], Resource: rec.Resource,
		Version: rec.Version, AsPipeline: gate.ActedAs(rec.Detail), Detail: rec.Detail,
	}
	if r.How == howRotation && !strings.HasPrefix(rec.Principal, "node/") {
		return nil
	}
	if ownDetail(rec.Detail) == detailCompared {
		r.How = howCompare
	}
	r.Field, r.Id = releasedPart(rec.Detail)
	return r
}

// Who lists the releases of a secret, of a lease role's credentials, or of a pipeline's sealed values.
func (s *auditService) Who(ctx context.Context, asked *hizov1.WhoRequest) (*hizov1.WhoResponse, error) {
	req := proto.CloneOf(asked)
	req.Limit, req.Continuation = 0, nil
	of, err := name.ParseResource(req.Resource)
	if err != nil {
		return nil, err
	}
	detail := fmt.Sprint("who got ", of)
	if req.Field != "" { // the answer can show the names of fields
		detail += ", one field" // not its name, which may be a pasted value
	}
	q, err := s.ask(ctx, policy.AuditReleases, detail, req, asked.GetContinuation(), req.Field, req.Principal, strings.Join(req.How, ","))
	if err == nil && req.Before == 0 {
		err = q.checkWho(req)
	}
	if err != nil {
		return nil, err
	}
	query := fsm.AuditQuery{
		Resources:  []string{req.Resource, "cluster"}, // the second for backups
		Principals: ifGiven(req.Principal), Actions: releaseActions(req.How...),
		Where: func(rec fsm.AuditRecord) bool {
			if req.Version != 0 && rec.Version != 0 && rec.Version != req.Version {
				return false
			}
			field, _ := releasedPart(rec.Detail)
			return (req.Field == "" || field == "" || field == req.Field) && released(rec)
		},
	}
	stored, out := storedSince(q.Store, of, req.Version), &hizov1.WhoResponse{}
	out.Releases, out.NextBefore, err = answerPage(s.limits, asked.GetLimit(), q.records(query), func(rec fsm.AuditRecord) (*hizov1.Release, error) {
		r := releaseOf(rec)
		switch {
		case r == nil, len(req.How) > 0 && !slices.Contains(req.How, r.How),
			r.How == howBackup && rec.Time < stored, r.How != howBackup && req.Version != 0 && r.Version == 0:
			return nil, nil
		}
		whole := s.record(q.Answer, rec)
		r.Resource, r.ClientAddress, r.Reason = req.Resource, whole.ClientAddress, whole.Reason
		return r, nil
	})
	if err != nil {
		return nil, err
	}
	if _, err := s.gate.Recheck(ctx, q.Answer, &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.AuditRead)}}); err != nil {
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

// storedSince returns the time from which on backups may hold a value; 0 if that is not known. The state never holds the
// credential of a lease.
func storedSince(store *fsm.Store, of name.Resource, version uint32) int64 {
	versions := store.Versions(of.Vault, of.Path)
	if _, ok := store.Pipeline(of.Vault, of.Path); ok && version == 0 {
		return 0 // an earlier pipeline may have had the name
	}
	if _, ok := store.LeaseRole(of.Vault, of.Path); ok && len(versions) == 0 {
		return math.MaxInt64
	}
	if store.Index(fsm.ObjClock) != 0 {
		return 0 // after a correction, times do not tell the order
	}
	for _, v := range versions {
		if v.Number == max(version, 1) {
			return v.Created
		}
	}
	return 0
}
