package gate

import (
	"regexp"
	"slices"
	"testing"

	"github.com/hizo/hizo/api/policy"
)

func TestRemovingIsExemptFromTheRequestQuota(t *testing.T) {
	removes := regexp.MustCompile(`\b(delete|destroy|remove|revoke|disable|stop)\b`)
	for _, action := range policy.Actions() {
		if action.HasVaultScope() && removes.MatchString(string(action)) && !slices.Contains(removingActions, action) {
			t.Errorf("%s fails if its vault is out of requests", action)
		}
	}
}
