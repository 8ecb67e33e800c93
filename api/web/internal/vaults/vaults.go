// Package vaults is the part of the web UI that switches between vaults and creates them.
package vaults

import (
	"embed"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

//go:embed *.html
var files embed.FS

// Register adds the package's dialogs and actions to h.
func Register(h *frame.Handler) {
	h.Templates(files, nil)
	h.Dialog("vaults", frame.Dialog{Template: "vaults", Load: loadSwitcher, Class: "switcher"})
	h.Dialog("new-vault", frame.Dialog{Template: "new-vault", Icon: "box", Load: func(*frame.Request) (frame.Page, error) {
		return frame.Page{Title: "New vault", Commands: []string{"hizo vault create NAME"}}, nil
	}})
	h.Action("/vaults/create", frame.Action{Do: create})
}

type switcherView struct {
	frame.Viewer
	Vaults  []frame.Link
	Creates bool
}

func loadSwitcher(r *frame.Request) (frame.Page, error) {
	names, err := r.Vaults()
	view := switcherView{Viewer: r.Viewer, Creates: r.HasRole(policy.SecurityEngineer)}
	view.Vaults = []frame.Link{{Text: "All vaults", URL: r.InVault(""), Current: r.CurrentVault() == ""}}
	for _, name := range names {
		view.Vaults = append(view.Vaults, frame.Link{Text: name, URL: r.InVault(name), Current: r.CurrentVault() == name})
	}
	return frame.Page{Title: "Switch vault", Commands: []string{"hizo vault list"}, Data: view}, err
}

func create(r *frame.Request) (frame.Outcome, error) {
	vault, err := hizov1.NewVaultServiceClient(r.Conn).CreateVault(r.Ctx, &hizov1.CreateVaultRequest{Name: r.Get("name")})
	return frame.Outcome{Go: r.InVault(vault.GetName())}, frame.OnField("name", err)
}
