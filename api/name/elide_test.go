package name

import "testing"

func TestElideCredentials(t *testing.T) {
	const key = "q7w3e9r5t1y8u2i4o6p0a5"
	for _, test := range []struct{ input, message, want string }{
		{"sk-" + key, "vault sk-" + key + " not found", "vault sk-q7w… not found"},
		{key, `kind "` + key[:12] + `…"`, `kind "q7w……"`},
		{"production", "vault production not found", "vault production not found"},
		{"ml/" + key, "secret ml/" + key, "secret ml/" + key},
		{"permit principal " + key, "principal: unexpected " + key, "principal: unexpected q7w…"},
	} {
		if got := ElideCredentials(test.message, []string{test.input}); got != test.want {
			t.Errorf("input %q: got %q, want %q", test.input, got, test.want)
		}
	}
}
