package audit

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/fsm"
)

// versionJudge infers from a secret's history whether a released value is still valid. It never
// compares values, because a caller could use the result to confirm a guess.
type versionJudge struct {
	*gate.Attempt
	replaced []*hizov1.ReceivedValue // values that the current version lacks, for markRetired
}

// isPurged reports whether r is from before its secret was purged and stored again. Its version
// number now belongs to another value.
func isPurged(store *fsm.Store, r *hizov1.Release) bool {
	vault, path, _ := strings.Cut(r.Resource, "/")
	return r.TimeUnixMs < store.SecretAge(vault, path).Created
}

// fieldDates returns the dates of a version's fields, or nothing if the version is destroyed.
func (j *versionJudge) fieldDates(vault, path string, version uint32) map[string]fsm.FieldDates {
	data, ok := j.Store.VersionData(vault, path, version)
	if !ok {
		return nil
	}
	return j.Store.FieldDates(data.Ref, j.FieldNames(data))
}

// judge sets the state of v and returns it. If v is a whole secret of which the rotation changes
// only a part, a second value stands for the other fields. Another one stands for the revocation, if the
// rotation leaves that to the user.
func (j *versionJudge) judge(v *hizov1.ReceivedValue) []*hizov1.ReceivedValue {
	r, values := v.Last, []*hizov1.ReceivedValue{v}
	if isPurged(j.Store, r) {
		v.State, v.Remedy, v.Why = "unknown", "replace", "the secret was destroyed and stored again"
		return values
	}
	vault, path, _ := strings.Cut(r.Resource, "/")
	head, _ := j.Store.Secret(vault, path)
	rotation, rotates := j.Store.Rotation(vault, path)
	options := rotation.Options.Map()
	rotated := hizov1.RotatedFields(rotation.Target, options)
	isKept := func(field string) bool { return rotates && !slices.Contains(rotated, field) }
	released, current := j.fieldDates(vault, path, r.Version), j.fieldDates(vault, path, head.Current)

	fields := []string{r.Field}
	if r.Field == "" && released != nil {
		fields = slices.Collect(maps.Keys(released))
	} else if r.Field == "" {
		fields = slices.Collect(maps.Keys(current))
	}
	// A user name is no credential by itself, and many rotations keep it.
	fields = slices.DeleteFunc(fields, func(f string) bool { return f == cmp.Or(options["username_field"], "username") })

	v.State, v.Remedy = "unknown", "replace"
	if head.Current == r.Version {
		v.State = "valid"
	}
	if slices.ContainsFunc(fields, isKept) {
		v.Why = "the rotation changes only the field " + rotated[0]
		if fields = slices.DeleteFunc(fields, isKept); len(fields) == 0 {
			return values
		}
		values = append(values, &hizov1.ReceivedValue{
			Key: v.Key + "other", Last: r, State: v.State, Remedy: v.Remedy, Why: "its other fields: " + v.Why,
		})
	}
	if rotates {
		v.Remedy = "rotate"
	}
	const whyKept = "rotations do not revoke old values, because the option actions has no retire"
	keepsOld := rotation.Target == "webhook" &&
		!(&hizov1.Rotation{Target: rotation.Target, Options: options}).RevokesOldValue()
	switch {
	case head.Rotating && rotation.Attempt.Old == r.Version:
		v.State, v.Remedy, v.Why = "valid", "wait", "a rotation is in progress and has not revoked this version yet"
	case head.Current == r.Version:
		v.Why = "the current version"
	case slices.ContainsFunc(fields, func(f string) bool {
		return released[f].Changed != 0 && released[f].Changed == current[f].Changed
	}):
		v.Why = "the current version has a value from this one"
	default:
		v.Why = "replaced or deleted manually: its server or a newer version may still have the value"
		if keepsOld {
			v.Remedy, v.Why = "replace", whyKept
		} else {
			j.replaced = append(j.replaced, v)
		}
		return values
	}
	if keepsOld {
		values = append(values, &hizov1.ReceivedValue{
			Key: v.Key + "kept", Last: r, State: v.State, Remedy: "replace", Why: whyKept,
		})
	}
	return values
}

// markRetired updates the values that a rotation has retired since the query's start time. Searching
// the audit log is expensive, so one search covers all values.
func (q *auditRequest) markRetired(values []*hizov1.ReceivedValue) error {
	if len(values) == 0 {
		return nil
	}
	bySecret := map[string][]*hizov1.ReceivedValue{}
	for _, v := range values {
		bySecret[v.Last.Resource] = append(bySecret[v.Last.Resource], v)
	}
	query := fsm.AuditQuery{
		Resources: slices.Collect(maps.Keys(bySecret)), Actions: []string{"rotation.retire"},
		Where: auditquery.Succeeded,
	}
	for rec, err := range auditquery.FindRecords(q.ctx, q.Store, query, q.req.GetSinceUnixMs(), 0, 0) {
		if err != nil {
			return err
		}
		vault, path, _ := strings.Cut(rec.Resource, "/")
		created := q.Store.SecretAge(vault, path).Created
		for _, v := range bySecret[rec.Resource] {
			switch {
			case rec.Seq < v.Last.Sequence && (created == 0 || rec.Time < created): // may precede a purge
			case rec.Version == v.Last.Version:
				v.State, v.Remedy, v.Why = "rotated", "", "a rotation has revoked it"
			case rec.Version > v.Last.Version && v.State != "rotated":
				v.Remedy = "replace"
				v.Why = "replaced manually, and rotated later: that has revoked it only if the account stayed the same"
			}
		}
	}
	return nil
}

// isLease reports whether r records that a lease's credential was handed out, either to a client or
// to the proxy for a connection to an upstream server.
func isLease(r *hizov1.Release) bool {
	return r.How == auditquery.HowLease ||
		(r.How == auditquery.HowConnect || r.How == auditquery.HowCheck) && r.Id != ""
}

func leaseValidity(store *fsm.Store, r *hizov1.Release) (state, remedy, why string) {
	id, err := fsm.ParseLease(r.Id)
	switch l, ok := store.Lease(id); {
	case err != nil:
		return "unknown", "replace", "the record names no lease"
	case !ok:
		return "expired", "", "the lease has expired or was revoked"
	case l.State == fsm.LeaseIrrevocable:
		return "unknown", "replace", "the user " + l.Username + " could not be dropped: see `hizo lease failed list`"
	case l.State == fsm.LeaseRevoking:
		return "valid", "wait", "the user " + l.Username + " is being dropped"
	default:
		return "valid", "revoke", "the user " + l.Username + ", until " + request.FormatTime(l.Expires)
	}
}

// idTokenValidity estimates whether a released ID token is still valid. It assumes the maximum
// lifetime, because the configured lifetime may have changed since the token was issued.
func idTokenValidity(r *hizov1.Release, now int64) (state, remedy, why string) {
	if now < r.GetTimeUnixMs()+grant.MaxIDTokenTTL*1000 {
		return "unknown", "wait", "an ID token expires within an hour; sessions that it has opened end at its audience"
	}
	return "expired", "", "the ID token has expired; sessions that it has opened end at its audience"
}
