package frame

import (
	"cmp"
	"html/template"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
)

// Link is an entry of a menu, of the breadcrumbs, or of a row of tabs or filters.
type Link struct {
	Text, URL string
	Icon      string // name of a symbol in icons.html
	Count     string // shown next to Text
	Current   bool
}

// section is an entry of the sidebar.
type section struct {
	group, text, path, icon string
	roles                   []string // any of these roles shows the entry; nil shows it to everybody
	// perVault is true if the vault switcher filters the screen, and a role in a vault is enough.
	perVault bool
}

var (
	reviewers = []string{policy.SecurityEngineer, policy.Auditor}
	operators = []string{policy.SecurityEngineer, policy.Auditor, policy.Operator}
	sections  = []section{
		{"", "Overview", "/", "home", nil, true},
		{"", "Secrets", "/secrets", "key", append([]string{policy.PipelineOwner, policy.Writer}, reviewers...), true},
		{"", "Pipelines", "/pipelines", "pipe", nil, true},
		{"", "Rotations", "/rotations", "rot", reviewers, true},
		{"", "Leases", "/leases", "clock", reviewers, true},
		{"Access control", "Users", "/users", "user", reviewers, true},
		{"Access control", "Workloads", "/workloads", "box", reviewers, true},
		{"Access control", "Policies", "/policies", "shield", reviewers, false},
		{"Access control", "Audit log", "/audit", "log", []string{policy.Auditor}, true},
		{"Operations", "Cluster", "/cluster", "nodes", operators, false},
		{"Operations", "Backups", "/backups", "save", operators, false},
	}
)

type menuGroup struct {
	Name  string
	Links []Link
}

// layoutView is the data of the layout that surrounds every screen.
type layoutView struct {
	Viewer
	Page   Page
	Body   template.HTML
	Open   *dialogView
	Menu   []menuGroup
	Crumbs []Link // without the last one, which is the page's title
	Query  string // text in the search field
	Live   bool
	Now    int64 // current time in Unix milliseconds
}

// navigate fills in the sidebar and the breadcrumbs for the user's roles.
func (v *layoutView) navigate(cluster, current string) {
	v.Crumbs = []Link{{Text: cluster, URL: "/"}}
	if slices.ContainsFunc(sections, func(s section) bool { return s.path == current && s.perVault }) {
		v.Crumbs = append(v.Crumbs, Link{Text: cmp.Or(v.Page.Vault, "All vaults"), URL: URL("/", "vault", v.Page.Vault)})
	}
	for _, s := range sections {
		if s.roles != nil && !v.HasRole(s.roles...) && (!s.perVault || !v.HasRoleAnywhere(s.roles...)) {
			continue
		}
		link := Link{Text: s.text, URL: URL(s.path, "vault", v.Page.Vault), Icon: s.icon, Current: s.path == current}
		if link.Current && s.path != v.path {
			v.Crumbs = append(v.Crumbs, link)
		}
		if len(v.Menu) == 0 || v.Menu[len(v.Menu)-1].Name != s.group {
			v.Menu = append(v.Menu, menuGroup{Name: s.group})
		}
		group := &v.Menu[len(v.Menu)-1]
		group.Links = append(group.Links, link)
	}
}

// InVault returns the URL that the vault switcher leads to: the list that the current screen belongs
// to, or else the overview. The vault "" stands for all vaults.
func (r *Request) InVault(vault string) string {
	current := cmp.Or(r.h.screens[r.path].Section, r.path)
	if !slices.ContainsFunc(sections, func(s section) bool { return s.path == current && s.perVault }) {
		current = "/"
	}
	return URL(current, "vault", vault)
}

// ClusterName returns the cluster's name, or "Hizo" if it has none. It asks without the session
// token, so the call is not audited.
func (r *Request) ClusterName() string {
	if name := r.h.cluster.Load(); name != nil {
		return *name
	}
	status, _ := hizov1.NewClusterServiceClient(r.Conn).Status(r.Context(), &hizov1.StatusRequest{})
	name := cmp.Or(status.GetClusterName(), "Hizo")
	if status.GetInitialized() {
		r.h.cluster.Store(&name)
	}
	return name
}

// writePage renders a page and writes it as the response. If it returns an error, nothing was
// written.
func (r *Request) writePage(code int, name string, p Page) error {
	body, err := r.h.render(name, p.Data)
	if err != nil {
		return err
	}
	s := r.h.screens[r.URL.Path]
	p.Vault = cmp.Or(p.Vault, r.CurrentVault())
	view := layoutView{Viewer: r.Viewer, Page: p, Body: body, Live: s.Live && s.Template == name, Now: time.Now().UnixMilli()}
	if s.Public {
		view.Me = nil // the login and one-time links have no sidebar
	}
	if view.Me != nil {
		view.navigate(r.ClusterName(), cmp.Or(s.Section, r.URL.Path))
		// An error page still needs the vault switcher.
		if r.Method == http.MethodGet && r.Get(dialogParameter) != "" {
			view.Open = r.loadDialog()
		}
	}
	if r.URL.Path == "/search" {
		view.Query = r.Get("q")
	}
	whole, err := r.h.render("layout", view)
	if err != nil {
		return err
	}
	r.Writer.Header().Set("Content-Type", "text/html; charset=utf-8")
	r.Writer.WriteHeader(code)
	_, _ = io.WriteString(r.Writer, string(whole))
	return nil
}
