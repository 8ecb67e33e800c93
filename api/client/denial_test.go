package client_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// Every error reason must be classified as either an outage (in IsOutage) or a denial (in the list
// below). This test fails if a new reason is in neither list.
func TestEveryReasonIsDenialOrOutage(t *testing.T) {
	denials := []string{
		hizov1.ReasonUnauthenticated, hizov1.ReasonPermissionDenied, hizov1.ReasonPasskeyNeeded, hizov1.ReasonNotFound,
		hizov1.ReasonDeleted, hizov1.ReasonDestroyed, hizov1.ReasonExpired, hizov1.ReasonUsed, hizov1.ReasonInvalid,
		hizov1.ReasonTooLarge, hizov1.ReasonExists, hizov1.ReasonAlreadyInitialized, hizov1.ReasonWrongShare,
		hizov1.ReasonLastSecurityEngineer,
	}
	for _, file := range []string{"../hizov1/meta.go", "error.go"} {
		source, err := os.ReadFile(file)
		found := regexp.MustCompile(`\sReason\w+ += "(\w+)"`).FindAllSubmatch(source, -1)
		if len(found) == 0 {
			t.Fatalf("no reasons in %s: %v", file, err)
		}
		for _, match := range found {
			reason := string(match[1])
			err, want := fmt.Errorf("fetch: %w", &client.Error{Reason: reason}), slices.Contains(denials, reason)
			if client.IsDenial(err) != want || client.IsOutage(err) == want {
				t.Errorf("%s: denial %t, outage %t", reason, client.IsDenial(err), client.IsOutage(err))
			}
		}
	}
	for err, want := range map[error]bool{
		nil: false, context.Canceled: false, client.ErrNoToken: true,
		&client.Error{}: false, &client.Error{Reason: "FROM_A_NEWER_SERVER"}: true,
	} {
		if client.IsDenial(err) != want {
			t.Errorf("%#v: denial %t", err, !want)
		}
	}
}
