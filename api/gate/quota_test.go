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
		// UserDisable also enables. TestQuotaExemptsOnlyRemovals in package api covers such actions.
		want := removes.MatchString(string(action)) && action != policy.UserDisable
		if got := slices.Contains(removingActions, action); action.HasVaultScope() && got != want {
			t.Errorf("%s is exempt from its vault's request rate: %v, want %v", action, got, want)
		}
	}
}
