package request

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

// This file contains request validation that several services share.

// PageSize validates a requested page size. 0 means the maximum.
func (l *Limits) PageSize(asked uint32) (int, error) {
	if asked > uint32(l.ListPage) {
		return 0, apierror.Invalid("limit", "a page has at most %d items", l.ListPage)
	}
	if asked == 0 {
		return l.ListPage, nil
	}
	return int(asked), nil
}

// CheckText checks the length of a free-text field.
func (l *Limits) CheckText(field, text string) error {
	if len(text) > maxText {
		return apierror.Invalid(field, "the %s has %d bytes, at most %d are allowed", field, len(text), maxText)
	}
	return nil
}

// CheckOptionalField validates the name of a secret's field. An empty name is valid.
func CheckOptionalField(field string) error {
	if field == "" {
		return nil
	}
	_, err := name.Field(field)
	return err
}

// DefaultTTL is the token lifetime if the request specifies none.
const DefaultTTL = time.Hour

// ParseTTL validates a requested lifetime in seconds. 0 selects DefaultTTL or the given maximum,
// whichever is shorter.
func ParseTTL(seconds int64, longest time.Duration) (time.Duration, error) {
	if seconds == 0 {
		return min(DefaultTTL, longest), nil
	}
	if seconds < 0 || seconds > int64(longest/time.Second) {
		return 0, apierror.Invalid("ttl_seconds", "a lifetime is between 1 and %d seconds", int64(longest/time.Second))
	}
	return time.Duration(seconds) * time.Second, nil
}

// Truncate shortens untrusted text to the given number of bytes plus an ellipsis, before it is
// stored or displayed.
func Truncate(text string, most int) string {
	if len(text) <= most {
		return text
	}
	return strings.ToValidUTF8(text[:most], "") + "…"
}

// Summarize fits the text of a setting into an audit record. A text of more than 2 KiB is truncated,
// and followed by the SHA-256 of the whole.
func Summarize(text string) string {
	const most = 2 << 10
	if len(text) <= most {
		return text
	}
	return fmt.Sprintf("%s sha256:%x", Truncate(text, most), sha256.Sum256([]byte(text)))
}

// MaxClaimBytes is the maximum length of a JWT claim in an audit record, in bytes.
const MaxClaimBytes = 512

// FormatTime formats Unix milliseconds as RFC 3339 in UTC.
func FormatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }

// PolicyNames returns the sorted names of the policies that contain the given statements.
func PolicyNames(statements []string) (names []string) {
	for _, id := range statements {
		names = append(names, policy.PolicyOf(id))
	}
	slices.Sort(names)
	return slices.Compact(names)
}
