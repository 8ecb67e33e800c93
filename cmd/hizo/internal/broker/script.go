package broker

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Script returns a POSIX shell script that sets one variable for each connection detail, such as
// URL and PASS. For an HTTP listener, the script also adds the host to no_proxy and NO_PROXY.
func (at Endpoint) Script() (script string) {
	for _, field := range slices.Sorted(maps.Keys(at)) {
		script += fmt.Sprintf("%s='%s'\n", strings.ToUpper(field), strings.ReplaceAll(at[field], "'", `'\''`))
	}
	if strings.HasPrefix(at[name.ConnectURL], "http") {
		script += values.BypassProxyScript(at[name.ConnectHost])
	}
	return script
}

// PassOfScript extracts the listener's password from a script that Endpoint.Script generated. It
// returns "" if the script has no password.
func PassOfScript(script string) string {
	_, rest, _ := strings.Cut("\n"+script, "\n"+strings.ToUpper(name.ConnectPass)+"='")
	pass, _, _ := strings.Cut(rest, "'")
	return pass
}
