// Package access is the part of the web UI for users, roles and policies. It also stops and enables
// workloads, because that works as for users.
package access

import (
	"embed"
	"html/template"
	"strings"

	"github.com/hizo/hizo/api/web/internal/frame"
)

//go:embed *.html *.css
var files embed.FS

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {
	h.Templates(files, template.FuncMap{
		"accessCommand": identityCommand, "accessURL": identityURL, "accessStoppedURL": stoppedURL,
		"accessRole": describeRole, "accessLineNumbers": lineNumbers,
	})
	h.Screen("/users", frame.Screen{Template: "access-users", Load: loadUsers, Live: true})
	h.Screen("/user", frame.Screen{Template: "access-user", Load: loadUser, Section: "/users", Live: true})
	inviteRoutes(h)
	roleRoutes(h)
	stopRoutes(h)
	policyRoutes(h)
}

// splitPrincipal returns "user" or "workload", and the name that follows it.
func splitPrincipal(principal string) (kind, name string) {
	if name, ok := strings.CutPrefix(principal, "workload/"); ok {
		return "workload", name
	}
	return "user", strings.TrimPrefix(principal, "user/")
}

// identityCommand returns the CLI command "hizo user VERB NAME" or "hizo workload VERB NAME".
func identityCommand(verb, principal string) string {
	kind, name := splitPrincipal(principal)
	return frame.Command("hizo "+kind+" "+verb, name)
}

// identityURL returns the address of a user's or workload's screen.
func identityURL(principal string) string {
	kind, name := splitPrincipal(principal)
	return frame.URL("/"+kind, "name", name)
}

// stoppedURL returns the address of the screen that shows the progress of a stop.
func stoppedURL(principal string) string {
	kind, name := splitPrincipal(principal)
	return frame.URL("/"+kind+"/stopped", "name", name)
}
