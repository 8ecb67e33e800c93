package cli

import (
	"strings"

	"github.com/hizo/hizo/api/hizov1"
)

// LinkURL returns the web UI link for a one-time code. The code is in the URL fragment, which
// browsers do not send to servers.
func LinkURL(web, code string) string { return strings.TrimRight(web, "/") + "/link#" + code }

// ShowLogin prints the result of a login RPC, or returns err if the RPC failed.
func (s *Session) ShowLogin(l *hizov1.LoginResponse, err error) error {
	if err != nil {
		return err
	}
	roles := ""
	if len(l.GetRoles()) > 0 {
		roles = " (" + strings.Join(l.GetRoles(), ", ") + ")"
	}
	return s.ShowNote(l, "logged in as %s until %s%s", l.GetPrincipal(), FormatTime(l.GetExpiresUnix()), roles)
}
