package vault

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/hizo/hizo/transport/outbound"
)

// fixedList is an allowlist whose Check always has the same result.
type fixedList struct{ err error }

func (l fixedList) Check(context.Context, ...string) error { return l.err }

func TestAFailedLookupIsNeverSkippedSilently(t *testing.T) {
	allowed, denied, unknown := fixedList{}, fixedList{&outbound.NotAllowedError{}}, fixedList{&net.DNSError{}}
	for _, test := range []struct {
		before, after    fixedList
		warning, failure string
	}{
		{allowed, allowed, "", ""},
		{allowed, denied, "", "would break"},
		{allowed, unknown, "", "DNS lookup failed"},
		{denied, allowed, "", ""},
		{denied, denied, "", ""},
		{denied, unknown, "", ""},
		{unknown, allowed, "", ""},
		{unknown, denied, "DNS lookup failed", ""},
		{unknown, unknown, "DNS lookup failed", ""},
	} {
		needed := map[string][]string{"db.example:5432": {"the leases of a/db"}}
		warnings, err := checkSettings(t.Context(), "a", needed, test.before, test.after)
		if (warnings == nil) != (test.warning == "") || (err == nil) != (test.failure == "") {
			t.Errorf("%+v: got %q, %v", test, warnings, err)
		}
		if cause := test.warning + test.failure; cause != "" {
			for _, want := range []string{cause, "a/db", "`hizo vault delegate a --allow db.example:5432`"} {
				if got := fmt.Sprint(warnings, err); !strings.Contains(got, want) {
					t.Errorf("%+v: got %s, want %q", test, got, want)
				}
			}
		}
	}
}
