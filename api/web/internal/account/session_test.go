package account

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

func TestOnlyRejectedCredentialsBlameThePassword(t *testing.T) {
	for reason, want := range map[string]bool{
		hizov1.ReasonUnauthenticated: true, hizov1.ReasonPermissionDenied: true, hizov1.ReasonInvalid: true,
		hizov1.ReasonDiskFull: false, hizov1.ReasonClockSkew: false, hizov1.ReasonInternal: false,
		hizov1.ReasonSealed: false, hizov1.ReasonRateLimited: false, hizov1.ReasonNotLeader: false,
	} {
		text := frame.ErrorMessage(loginError(apierror.New(reason)))
		if strings.Contains(text, "Check the name and the password") != want {
			t.Errorf("%s: %s", reason, text)
		}
	}
}
