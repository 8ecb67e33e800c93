// Package rotations is the part of the web UI for rotations and leases.
package rotations

import (
	"embed"
	"html/template"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

//go:embed *.html *.css
var files embed.FS

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {
	h.Templates(files, template.FuncMap{"rotationsDuration": frame.Duration, "rotationsSentence": sentence})

	h.Screen("/rotations", frame.Screen{Template: "rotations", Load: loadList, Live: true})
	h.Dialog("rotation", frame.Dialog{Template: "rotations-settings", Load: loadSettings, Icon: "rot", Class: "wide"})
	h.Action("/rotations/dry-run", frame.Action{Do: dryRun})
	h.Action("/rotations/configure", frame.Action{Do: save})
	h.Dialog("rotate", frame.Dialog{Template: "rotations-rotate", Load: loadRotate, Icon: "rot"})
	h.Action("/rotations/run", frame.OnSecret(run))
	h.Action("/rotations/pause", frame.OnSecret(pause))
	h.Action("/rotations/resume", frame.OnSecret(resume))
	h.Dialog("remove-rotation", frame.Dialog{Template: "rotations-remove", Load: loadRemove, Icon: "trash"})
	h.Action("/rotations/remove", frame.OnSecret(remove))

	h.Screen("/leases", frame.Screen{Template: "rotations-leases", Load: loadLeases, Live: true})
	h.Dialog("revoke-lease", frame.Dialog{Template: "rotations-revoke", Load: loadRevoke, Icon: "ban"})
	h.Action("/leases/revoke", frame.Action{Do: revoke})
	h.Action("/leases/retry", frame.Action{Do: retryRevocation})
}

// errNotEngineer keeps a user who may only look from filling in a form that would be denied.
var errNotEngineer = apierror.Newf(hizov1.ReasonPermissionDenied,
	"permission denied: this needs the role SecurityEngineer in the vault")

// mayChange reports whether the viewer may change the rotations and leases of a vault, or of some
// vault if `vault` is "".
func mayChange(v frame.Viewer, vault string) bool {
	if vault == "" {
		return v.HasRoleAnywhere(policy.SecurityEngineer)
	}
	return v.HasRoleIn(vault, policy.SecurityEngineer)
}

// sentenceStarts are the words with which the messages of targets usually begin.
var sentenceStarts = strings.Fields(`a addresses all an both could everything it its no one option permission
	privileges role rotation servers the there this waiting whether with`)

// sentence capitalizes a message of a target, unless it may begin with the name of a host or an
// account, in which case matters.
func sentence(text string) string {
	if first, _, _ := strings.Cut(text, " "); slices.Contains(sentenceStarts, first) {
		return frame.Capitalize(text)
	}
	return text
}
