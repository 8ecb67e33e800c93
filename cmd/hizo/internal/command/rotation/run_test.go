package rotation

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/api/hizov1"
)

func TestOnlyARevokedValueIsCalledRevoked(t *testing.T) {
	for _, c := range []struct {
		target, actions, text string
		ok                    bool
	}{
		{"postgresql", "", "is revoked", true},
		{"generated", "", "no server", true},
		{"command", "", "can't check", true},
		{"webhook", "", "can't check", true},
		{"webhook", "apply,retire", "can't check", true},
		{"webhook", "apply,verify", "was not revoked", false},
	} {
		text, ok := revocation(&hizov1.Rotation{Target: c.target, Options: map[string]string{"actions": c.actions}})
		if ok != c.ok || !strings.Contains(text, c.text) {
			t.Errorf("%s %s: %q, %v", c.target, c.actions, text, ok)
		}
	}
}
