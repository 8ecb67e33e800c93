package broker

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Script returns a POSIX shell script that sets one variable for each detail, such as URL and PASS.
// For an HTTP listener, it also adds the host to no_proxy and NO_PROXY.
func (at Endpoint) Script() (script string) {
	for _, field := range slices.Sorted(maps.Keys(at)) {
		script += fmt.Sprintf("%s='%s'\n", strings.ToUpper(field), strings.ReplaceAll(at[field], "'", `'\''`))
	}
	if strings.HasPrefix(at[name.ConnectURL], "http") {
		script += values.BypassProxyScript(at[name.ConnectHost])
	}
	return script
}

// PassOfScript returns the pass in a result of Endpoint.Script, or "" if it has none.
func PassOfScript(script string) string {
	_, rest, _ := strings.Cut("\n"+script, "\n"+strings.ToUpper(name.ConnectPass)+"='")
	pass, _, _ := strings.Cut(rest, "'")
	return pass
}
