package values

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// With HTTP_PROXY set, curl 7.88 and requests 2.34 send even a request for 127.0.0.1 to the proxy,
// unless no_proxy or NO_PROXY lists that address (Infisical/agent-vault#315). The function and the
// shell script must agree.
func TestBypassProxy(t *testing.T) {
	brokered := &Set{Values: []Value{{Brokered: true}}}
	for given, want := range map[string]string{
		"":                      "NO_PROXY=127.0.0.1 no_proxy=127.0.0.1",
		"NO_PROXY=a,.b":         "NO_PROXY=a,.b,127.0.0.1 no_proxy=a,.b,127.0.0.1",
		"no_proxy=a NO_PROXY=":  "NO_PROXY=a,127.0.0.1 no_proxy=a,127.0.0.1",
		"no_proxy=a NO_PROXY=b": "NO_PROXY=b,127.0.0.1 no_proxy=a,127.0.0.1",
		"NO_PROXY=*":            "NO_PROXY=* no_proxy=*",
		"no_proxy=* NO_PROXY=b": "NO_PROXY=b,127.0.0.1 no_proxy=*",
		"no_proxy=a,*":          "NO_PROXY=a,*,127.0.0.1 no_proxy=a,*,127.0.0.1",
		"no_proxy=127.0.0.1,a":  "NO_PROXY=127.0.0.1,a no_proxy=127.0.0.1,a",
		"no_proxy=127.0.0.10":   "NO_PROXY=127.0.0.10,127.0.0.1 no_proxy=127.0.0.10,127.0.0.1",
	} {
		shell := exec.Command("/bin/sh", "-euc", BypassProxyScript("127.0.0.1")+"/usr/bin/env")
		shell.Env = append(strings.Fields(given), "OTHER=1")
		out, err := shell.Output()
		if err != nil {
			t.Fatal(err)
		}
		for _, env := range [][]string{BypassProxy(shell.Env, brokered), strings.Fields(string(out))} {
			env = slices.DeleteFunc(env, func(e string) bool { return !strings.HasPrefix(strings.ToLower(e), "no_") })
			if got := strings.Join(slices.Sorted(slices.Values(env)), " "); got != want {
				t.Errorf("%s: got %s, want %s", given, got, want)
			}
		}
	}
	got := BypassProxy(nil, &Set{}, "/run/db", "", "127.0.0.2:1", "[::1]:2", "127.0.0.2:3")
	if !slices.Contains(got, "no_proxy=127.0.0.2,::1") {
		t.Errorf("with an agent's listeners: %q", got)
	}
	if got := BypassProxy(nil, &Set{Values: []Value{{Name: "A"}}}); got != nil {
		t.Errorf("without a listener: %q", got)
	}
}
