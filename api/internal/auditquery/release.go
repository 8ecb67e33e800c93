package auditquery

import (
	"encoding/hex"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/fsm"
)

// Kinds of release: the ways in which a secret value can leave the cluster.
const (
	HowReveal   = "reveal"
	HowCompare  = "compare" // the caller learns whether two values are equal
	HowInject   = "inject"
	HowOpen     = "open"
	HowLease    = "lease"
	HowConnect  = "connect" // a broker got it
	HowCheck    = "upstream.check"
	HowAdmin    = "lease.admin"
	HowRotation = "rotation"
	HowBackup   = "backup"
)

// ReleaseKinds maps each action that releases a value to its kind of release.
// TestEveryDecryptionIsAccountedFor fails if new code decrypts values.
var ReleaseKinds = map[string]string{
	string(policy.Reveal): HowReveal, string(policy.Inject): HowInject, string(policy.Open): HowOpen,
	string(policy.Lease): HowLease,
	lease.ActionAdmin:    HowAdmin, string(policy.RotationUse): HowRotation, fsm.ActionBackup: HowBackup,
	string(policy.Connect): HowConnect, string(policy.UpstreamCheck): HowCheck,
}

// Audit details of records that have an action in ReleaseKinds but release no value. These strings
// are part of the stored format.
const (
	DetailCompared     = "compared only: no value is shown"
	DetailNoValues     = "no values"
	DetailRenew        = "renew"
	DetailCreatingUser = "making the user"
	DetailCount        = "connections so far " // a number follows
	DetailOpens        = "opens connection "   // the same
)

// DetailThrough starts the audit detail of a credential released to a broker (the credential
// proxy). The upstream's name follows. It is part of the stored format.
const DetailThrough = "through the upstream "

// ReleaseActions returns the audit actions for the given kinds of release, or for all kinds if none
// are given.
func ReleaseActions(ways ...string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(ReleaseKinds)), func(action string) bool {
		how := ReleaseKinds[action]
		return len(ways) > 0 && !slices.Contains(ways, how) && (how != HowReveal || !slices.Contains(ways, HowCompare))
	})
}

// Succeeded reports whether the recorded call was allowed and carried out.
func Succeeded(rec fsm.AuditRecord) bool {
	return rec.Decision == fsm.Allowed && rec.Outcome == fsm.CodeOK
}

// IsRelease reports whether an audit record represents the release of a secret value. The record's
// action must be in ReleaseKinds.
func IsRelease(rec fsm.AuditRecord) bool {
	detail := TrimDetail(rec.Detail)
	return Succeeded(rec) && detail != DetailNoValues && detail != DetailRenew && detail != DetailCreatingUser &&
		!strings.HasPrefix(detail, DetailCount) && !strings.HasPrefix(detail, DetailOpens)
}

// UpstreamOf returns the upstream named in the detail of a connect or upstream.check record, or "".
func UpstreamOf(detail string) string {
	_, rest, _ := strings.Cut(detail, DetailThrough)
	return rest[:strings.IndexAny(rest+" ", ":; ")]
}

// TrimDetail strips the pipeline and upstream prefixes from a detail, and returns the text up to
// the first ';'.
func TrimDetail(detail string) string {
	if gate.PipelineFromDetail(detail) != "" {
		detail = strings.TrimLeft(detail[strings.IndexAny(detail+":", ":;"):], ":; ")
	}
	if rest, ok := strings.CutPrefix(detail, DetailThrough+UpstreamOf(detail)); ok {
		detail = strings.TrimLeft(rest, ":; ")
	}
	detail, _, _ = strings.Cut(detail, ";")
	return detail
}

// ReleasedPart returns the field and the id of the value that an audit detail names. It parses the
// forms "field F …", "variable V seal:DIGEST", "id-token:AUDIENCE" and "lease ID …". Any other
// detail means that all fields were released.
func ReleasedPart(detail string) (field, id string) {
	kind, rest, _ := strings.Cut(TrimDetail(detail), " ")
	if strings.HasPrefix(kind, DetailIDToken) {
		return kind, ""
	}
	word, rest, _ := strings.Cut(rest, " ")
	switch kind {
	case "field":
		return word, ""
	case "variable":
		return word, strings.TrimPrefix(rest, SealedValueID(nil))
	case "lease":
		return "", word
	}
	return "", ""
}

// ParseRelease converts an audit record to a Release, ignoring its encrypted part. It returns nil
// if the record only shows a user configuring a rotation's admin secret, because only the leader
// receives that value.
func ParseRelease(rec fsm.AuditRecord) *hizov1.Release {
	r := &hizov1.Release{
		Sequence: rec.Seq, TimeUnixMs: rec.Time, Principal: rec.Principal, How: ReleaseKinds[rec.Action],
		Resource: rec.Resource,
		Version:  rec.Version, AsPipeline: gate.PipelineFromDetail(rec.Detail), Detail: rec.Detail,
	}
	if r.How == HowRotation && !strings.HasPrefix(rec.Principal, "node/") {
		return nil
	}
	if TrimDetail(rec.Detail) == DetailCompared {
		r.How = HowCompare
	}
	r.Field, r.Id = ReleasedPart(rec.Detail)
	return r
}

// DetailIDToken, followed by the audience, is the audit detail of an ID token. It is a stored
// format.
const DetailIDToken = "id-token:"

// SealedValueID returns the id of an encrypted variable's value in audit records and responses,
// given its SHA-256 digest.
func SealedValueID(digest []byte) string { return "seal:" + hex.EncodeToString(digest) }
