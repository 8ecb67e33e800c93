package vaultsource

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestTokenGoesToTheNamedServerOnly(t *testing.T) {
	thief := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("another server got the token") })
	elsewhere, unverified := httptest.NewServer(thief), httptest.NewTLSServer(thief)
	defer elsewhere.Close()
	defer unverified.Close()
	standby := httptest.NewServer(http.RedirectHandler(elsewhere.URL, http.StatusTemporaryRedirect))
	defer standby.Close()
	t.Setenv("BAO_TOKEN", "token")
	t.Setenv("VAULT_SKIP_VERIFY", "true")
	for address, want := range map[string]string{standby.URL: "redirect", unverified.URL: "certificate"} {
		t.Setenv("BAO_ADDR", address)
		c, err := FromEnvironment()
		if err == nil {
			_, err = c.Read(t.Context(), "")
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want an error with %q, got %v", want, err)
		}
	}
}
