package values

import (
	"bytes"
	"cmp"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"strings"
)

// BypassProxy returns a job's environment with the job's local listeners added to no_proxy and
// NO_PROXY. Otherwise curl, requests and httpx would send their requests for these listeners,
// including the listener's password, to the forward proxy in HTTP_PROXY.
//
// Each listener is IP:PORT; other strings, such as socket paths, are ignored. 127.0.0.1 is added if
// any value in set is an address of the credential proxy.
//
// Existing entries are kept. Clients disagree on which of the two variables takes precedence, so if
// one is missing or empty, it is first copied from the other. The value "*" is left unchanged,
// because curl and Python treat it as a wildcard only if it stands alone.
func BypassProxy(env []string, set *Set, listeners ...string) []string {
	var hosts []string
	if slices.ContainsFunc(set.WithParts(), func(v Value) bool { return v.Brokered }) {
		hosts = append(hosts, "127.0.0.1")
	}
	for _, l := range listeners {
		if at, err := netip.ParseAddrPort(l); err == nil {
			hosts = append(hosts, at.Addr().String())
		}
	}
	// On macOS and Windows, Python ignores the system's proxy settings as soon as any variable
	// named *_proxy is set (urllib.request.getproxies). So on those systems, set no_proxy only if
	// such a variable is already set.
	if len(hosts) == 0 || runtime.GOOS != "linux" && !slices.ContainsFunc(env, func(entry string) bool {
		name, value, _ := strings.Cut(entry, "=")
		return value != "" && strings.HasSuffix(strings.ToLower(name), "_proxy")
	}) {
		return env
	}
	names := []string{"no_proxy", "NO_PROXY"}
	if runtime.GOOS == "windows" { // names are case-insensitive
		names = names[1:]
	}
	old := make([]string, 2)
	env = slices.DeleteFunc(slices.Clone(env), func(entry string) bool {
		name, value, _ := strings.Cut(entry, "=")
		i := slices.IndexFunc(names, func(n string) bool { return listed([]string{n}, name) })
		if i >= 0 {
			old[i] = value
		}
		return i >= 0
	})
	for i, name := range names {
		list := cmp.Or(old[i], old[1-i])
		for _, host := range hosts {
			if list == "" {
				list = host
			} else if list != "*" && !slices.Contains(strings.Split(list, ","), host) {
				list += "," + host
			}
		}
		env = append(env, name+"="+list)
	}
	return env
}

// WarnOfProxies warns about proxy settings that BypassProxy cannot override. With those settings,
// some clients would still send their HTTP requests for the job's local listeners to a forward
// proxy. getenv reads those variables of the job that are not in set.
func WarnOfProxies(getenv func(string) string, set *Set, note func(format string, args ...any), listeners ...string) {
	if !slices.ContainsFunc(set.WithParts(), func(v Value) bool {
		return v.Brokered && !bytes.Contains(v.Bytes.Reveal(), []byte("postgresql"))
	}) && !slices.ContainsFunc(listeners, func(l string) bool {
		_, err := netip.ParseAddrPort(l)
		return err == nil
	}) {
		return
	}
	get := func(name string) string {
		if v, ok := set.Get(name); ok {
			return string(v.Bytes.Reveal())
		}
		return getenv(name)
	}
	const effect = "so it would send requests for hizo's local ports, including the pass, to the proxy in"
	if get("http_proxy") != "" && cmp.Or(get("no_proxy"), get("NO_PROXY")) == "*" {
		note("warning: wget ignores no_proxy=*, %s http_proxy: unset http_proxy, or list hosts in no_proxy", effect)
	}
	if get("PIP_PROXY") != "" {
		note("warning: pip can ignore no_proxy, %s PIP_PROXY: set https_proxy instead", effect)
	}
}

// BypassProxyScript returns POSIX shell commands that do what BypassProxy does, for one IP address.
// None of the lines is a plain assignment, so systemd ignores them if the script is used as an
// EnvironmentFile=.
func BypassProxyScript(host string) string {
	script := `if :; then export no_proxy="${no_proxy:-${NO_PROXY:-}}" NO_PROXY="${NO_PROXY:-${no_proxy:-}}"; fi` + "\n"
	for _, name := range []string{"no_proxy", "NO_PROXY"} {
		script += fmt.Sprintf(`case ",$%[1]s," in ',*,' | *,%[2]s,*) ;; *) %[1]s="${%[1]s:+$%[1]s,}%[2]s" ;; esac`+"\n",
			name, host)
	}
	return script
}
