// Package secrets is the part of the web UI for the list of secrets, and the dialogs that create and import them.
package secrets

import (
	"cmp"
	"embed"
	"errors"
	"slices"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

//go:embed *.html *.css
var files embed.FS

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {
	h.Templates(files, nil)
	h.Screen("/secrets", frame.Screen{Template: "secrets", Load: loadList, Live: true})
	h.Dialog("new-secret", frame.Dialog{Template: "secrets-new", Load: loadNew, Icon: "key", Class: "medium"})
	h.Dialog("import", frame.Dialog{Template: "secrets-import", Load: loadImport, Icon: "up", Class: "medium"})
	h.Action("/secrets/create", frame.Action{Do: create})
	imports := importer{frame.NewSlots(maxImports)}
	h.Action("/secrets/import/preview", frame.Action{Do: imports.preview})
	h.Action("/secrets/import", frame.Action{Do: imports.apply})
}

// writers are the roles that store secrets.
var writers = []string{policy.SecurityEngineer, policy.Writer}

// destinationView is the data of a dialog that asks for the vault and the name of a secret.
type destinationView struct {
	frame.Viewer
	Vaults []string // where the user can store secrets
	Vault  string   // the preselected one
	Folder string   // the path that the user's role is limited to there, with a trailing slash
}

func loadDestination(r *frame.Request) (destinationView, error) {
	vaults, err := r.Vaults(writers...)
	view := destinationView{Viewer: r.Viewer, Vaults: vaults}
	if slices.Contains(vaults, r.Get("vault")) {
		view.Vault = r.Get("vault")
	} else if len(vaults) == 1 {
		view.Vault = vaults[0]
	}
	for _, b := range r.Me.GetVaultRoles() {
		if b.GetVault() == view.Vault && b.GetPath() != "" && !r.HasRoleIn(view.Vault, writers...) {
			view.Folder = b.GetPath() + "/"
		}
	}
	return view, err
}

// example returns the name of a secret for a displayed command.
func (v destinationView) example() string { return cmp.Or(v.Vault, "VAULT") + "/" + v.Folder + "NAME" }

// readDestination returns the secret that a form names.
func readDestination(r *frame.Request) (name.Resource, error) {
	vault, err := name.Vault(r.Get("vault"))
	if err != nil {
		return name.Resource{}, frame.InvalidField("vault", "Choose a vault.")
	}
	secret, err := name.ParseResource(vault + "/" + r.Get("path"))
	if e, ok := errors.AsType[*name.Error](err); ok {
		return secret, frame.InvalidField("path", "The name "+e.Reason+".")
	}
	return secret, err
}
