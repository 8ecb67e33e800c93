package agent

import (
	"strings"
	"testing"
)

func TestVaultConfigIsChecked(t *testing.T) {
	for text, want := range map[string]string{
		`{}`: "set socket", `{listen: ":8100"}`: "loopback", `{listen: "0.0.0.0:8100"}`: "loopback",
		`{listen: "example.org:8100"}`: "loopback",
		`{socket: s, refresh: 1ms}`:    "at least 1s", `{socket: s, users: [""]}`: "empty name",
	} {
		if _, err := ParseConfig([]byte("vault_api: "+text), "/"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", text, err)
		}
	}
}
