package joblogin

import (
	"os"
	"testing"
)

func TestSharedTokenKeepsProxySettings(t *testing.T) {
	t.Setenv("NO_PROXY", "")
	login := Shared{Token: "token", Environ: []string{"NO_PROXY=example.com"}}
	_, _, _ = login.Connect(nil) // fails for lack of an address, after it has set the environment
	if got := os.Getenv("NO_PROXY"); got != "example.com" {
		t.Errorf("NO_PROXY = %q, want example.com", got)
	}
}
