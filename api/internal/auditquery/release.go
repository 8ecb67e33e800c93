package auditquery

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/encryptedvar"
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
	HowConnect  = "connect" // a credential proxy received the value in order to connect to an upstream server
	HowCheck    = "upstream.check"
	HowAdmin    = "lease.admin"
	HowRotation = "rotation"
	HowBackup   = "backup"
)

// ReleaseKinds maps each audit action that discloses a secret value to one of the How constants.
// TestEveryDecryptionIsAccountedFor checks that the map is complete.
var ReleaseKinds = map[string]string{
	string(policy.Reveal): HowReveal, string(policy.Inject): HowInject, string(policy.Open): HowOpen,
	string(policy.Lease): HowLease,
	lease.ActionAdmin:    HowAdmin, string(policy.RotationUse): HowRotation, fsm.ActionBackup: HowBackup,
	string(policy.Connect): HowConnect, string(policy.UpstreamCheck): HowCheck,
	// A backup lacks its own record, so after a restore only this record shows that backup.
	fsm.ActionRestore: HowBackup,
}

// An audit record with one of these detail texts disclosed no secret value, even if its action is
// in ReleaseKinds. Do not change the texts: existing audit logs contain them.
const (
	DetailCompared     = fsm.DetailCompared
	DetailNoValues     = "no values"
	DetailRenew        = "renew"
	DetailCreatingUser = "creating the user"
	DetailCount        = "connections so far " // followed by the number of connections
	DetailOpens        = "opens connection "   // followed by the number of the connection
)

// DetailThrough is the prefix of an audit record's detail text when a credential was sent to a
// credential proxy. It is followed by the name of the upstream server. Do not change the text:
// existing audit logs contain it.
const DetailThrough = "through the upstream "

// ReleaseActions returns the audit actions that disclose a secret value in one of the given ways
// (How constants). Without arguments, it returns all actions that disclose a value.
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

// IsRelease reports whether an audit record shows that a secret value left the cluster. Call it
// only for records whose action is in ReleaseKinds.
func IsRelease(rec fsm.AuditRecord) bool {
	detail := TrimDetail(rec.Detail)
	return Succeeded(rec) && detail != DetailNoValues && detail != DetailRenew && detail != DetailCreatingUser &&
		!strings.HasPrefix(detail, DetailCount) && !strings.HasPrefix(detail, DetailOpens)
}

// UpstreamOf returns the upstream that is named in the detail of a "connect" or "upstream.check"
// audit record, or "" if there is none.
func UpstreamOf(detail string) string {
	_, rest, _ := strings.Cut(detail, DetailThrough)
	return rest[:strings.IndexAny(rest+" ", ":; ")]
}

// TrimDetail strips the pipeline, group and upstream prefixes from the detail text of an audit
// record. It returns the remaining text up to the first ';'.
func TrimDetail(detail string) string {
	if gate.PipelineFromDetail(detail) != "" || gate.GroupFromDetail(detail) != "" {
		detail = strings.TrimLeft(detail[strings.IndexAny(detail+":", ":;"):], ":; ")
	}
	if rest, ok := strings.CutPrefix(detail, DetailThrough+UpstreamOf(detail)); ok {
		detail = strings.TrimLeft(rest, ":; ")
	}
	detail, _, _ = strings.Cut(detail, ";")
	return detail
}

// ReleasedPart parses an audit record's detail text, and returns the field name and ID of the
// disclosed value. It recognizes "field F …", "variable V id:ID …", "id-token:AUDIENCE" and
// "lease ID …". Any other text means that all fields were disclosed.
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
		id, _, _ = strings.Cut(strings.TrimPrefix(rest, "id:"), " ")
		return word, id
	case "lease":
		return "", word
	}
	return "", ""
}

// ParseRelease converts the unencrypted fields of an audit record to a Release, which describes the
// disclosure of a secret value. It returns nil if the record only shows that a user chose the admin
// secret for a rotation, because that discloses no value.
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

// DetailIDToken, followed by the audience, is the audit detail of an ID token. It is stored in the
// audit log, so it must not change.
const DetailIDToken = "id-token:"

// EncryptedVariableDetail returns the audit detail "variable NAME id:ID sha256:DIGEST" for `text`,
// the ciphertext of an encrypted variable. The digest distinguishes ciphertexts that have the same
// ID, so an auditor can notice a different value that reuses a known ID. If the text is malformed,
// the ID is omitted.
func EncryptedVariableDetail(variable, text string) string {
	detail := "variable " + variable
	if v, err := encryptedvar.Parse(text); err == nil {
		detail += " id:" + v.ID().String()
	}
	return fmt.Sprintf("%s sha256:%x", detail, sha256.Sum256([]byte(text)))
}
