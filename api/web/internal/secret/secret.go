// Package secret is the part of the web UI for one secret: its fields, rotation, access, versions
// and activity.
package secret

import (
	"cmp"
	"embed"
	"html/template"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

//go:embed *.html *.css
var files embed.FS

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {
	h.Templates(files, template.FuncMap{
		"secretPrincipal": displayName, "secretAuthor": authorName, "secretDuration": durationText,
		"secretSeconds": func(ms int64) int64 { return ms / 1000 },
	})
	h.Screen("/secret", frame.Screen{Template: "secret", Load: withSecret(loadScreen), Section: "/secrets", Live: true})
	for key, d := range map[string]frame.Dialog{
		"reveal":         {Template: "secret-reveal", Icon: "eye", Load: withSecret(loadReveal)},
		"references":     {Template: "secret-references", Icon: "copy", Load: withSecret(loadReferences)},
		"edit-field":     {Template: "secret-edit-field", Icon: "edit", Load: withSecret(loadEditField)},
		"field-expiry":   {Template: "secret-expiry", Icon: "clock", Load: withSecret(loadExpiry)},
		"remove-field":   {Template: "secret-remove-field", Icon: "trash", Load: withSecret(loadRemoveField)},
		"edit-secret":    {Template: "secret-edit", Icon: "edit", Load: withSecret(loadEdit)},
		"delete-secret":  {Template: "secret-delete", Icon: "trash", Load: withSecret(loadDelete)},
		"change-version": {Template: "secret-change-version", Icon: "key", Load: withSecret(loadChangeVersion)},
		"revoke-access":  {Template: "secret-revoke", Icon: "ban", Load: withSecret(loadRevoke)},
		"test-policy": {
			Template: "secret-test-policy", Icon: "shield", Class: "medium", Load: withSecret(loadTestPolicy),
		},
	} {
		h.Dialog(key, d)
	}
	for path, do := range map[string]func(*frame.Request, name.Resource) (frame.Outcome, error){
		"reveal": reveal, "set": setField, "expiry": setExpiry, "unset": removeField, "annotate": annotate,
		"delete": deleteSecret, "version": changeVersion, "revoke": revokeAccess, "draft": testPolicy,
		"policy": putPolicy,
	} {
		h.Action("/secret/"+path, frame.OnSecret(do))
	}
}

// secret is what the screen and all dialogs know about the secret that the URL names.
type secret struct {
	frame.Viewer
	name.Resource
	Name     string
	Versions *hizov1.VersionsResponse // newest first; nil if a rotation has yet to create the first version
	Rotation *hizov1.Rotation         // nil if there is none, or the viewer may not see it

	Engineer bool // the viewer is a SecurityEngineer of the secret's vault
	Reviewer bool // the viewer can see the rotation, and who has access
	Writes   bool // the viewer can change the secret
	Adds     bool // the viewer can also add fields
}

// withSecret returns a function for Screen.Load or Dialog.Load that loads the secret first.
func withSecret(load func(*frame.Request, *secret) (frame.Page, error)) func(*frame.Request) (frame.Page, error) {
	return func(r *frame.Request) (frame.Page, error) {
		s, err := loadSecret(r)
		if err != nil {
			return frame.Page{}, err
		}
		page, err := load(r, s)
		page.Vault, page.Subtitle = s.Vault, s.Name
		return page, err
	}
}

func loadSecret(r *frame.Request) (*secret, error) {
	of, err := name.ParseResource(r.Get("name"))
	if err != nil {
		return nil, err
	}
	s := &secret{
		Viewer: r.Viewer, Resource: of, Name: of.String(),
		Engineer: r.HasRoleIn(of.Vault, policy.SecurityEngineer), Reviewer: r.Sees(of.Vault),
	}
	s.Versions, err = secrets(r).Versions(r.Ctx, &hizov1.VersionsRequest{Vault: of.Vault, Path: of.Path})
	if s.Reviewer && (err == nil || isNotFound(err)) {
		rotation, err := hizov1.NewRotationServiceClient(r.Conn).Get(r.Ctx,
			&hizov1.GetRotationRequest{Vault: of.Vault, Path: of.Path})
		if s.Rotation = rotation; unlessHidden(err) != nil {
			return nil, err
		}
	}
	if err != nil && s.Rotation == nil {
		return nil, err
	}
	slices.SortFunc(s.Versions.GetItems(), func(a, b *hizov1.VersionsResponse_Item) int {
		return cmp.Compare(b.GetVersion(), a.GetVersion())
	})
	restriction := s.Versions.GetWriteRestriction()
	s.Writes = (s.Engineer || r.IsWriterOf(of)) && restriction != "managed"
	s.Adds = s.Writes && restriction == ""
	return s, nil
}

func secrets(r *frame.Request) hizov1.SecretServiceClient {
	return hizov1.NewSecretServiceClient(r.Conn)
}

func isNotFound(err error) bool { return frame.ReasonOf(err) == hizov1.ReasonNotFound }

// unlessHidden returns nil if err only means that a part of the screen is missing, or that the
// viewer may not see it.
func unlessHidden(err error) error {
	if isNotFound(err) || frame.IsDenied(err) {
		return nil
	}
	return err
}

// version returns the version with the given number, or nil.
func (s *secret) version(number uint32) *hizov1.VersionsResponse_Item {
	for _, v := range s.Versions.GetItems() {
		if v.GetVersion() == number {
			return v
		}
	}
	return nil
}

// Current returns the current version, or nil.
func (s *secret) Current() *hizov1.VersionsResponse_Item { return s.version(s.Versions.GetCurrent()) }

// Readable reports whether the secret has a current version that is neither deleted nor destroyed.
func (s *secret) Readable() bool {
	return s.Current().GetStage() == "current" && s.Current().GetDeletedUnix() == 0
}

// Tab returns the URL of a tab of the secret's screen.
func (s *secret) Tab(key string) string { return frame.URL("/secret", "name", s.Name, "tab", key) }

// Open returns the URL of a dialog about the secret.
func (s *secret) Open(dialog string, pairs ...string) string {
	return s.Dialog(dialog, append(pairs, "name", s.Name)...)
}

// tab is one tab of the screen. Its template is "secret-" and the key.
type tab struct {
	key       string
	reviewers bool // only those who can see the vault's metadata have the tab
	load      func(*frame.Request, *secret) (frame.Page, error)
}

var tabs = []tab{
	{"fields", false, loadFieldsTab}, {"rotation", true, loadRotationTab}, {"access", true, loadAccessTab},
	{"versions", false, loadVersionsTab}, {"activity", true, loadActivityTab},
}

type screenView struct {
	*secret
	Tabs    []frame.Link
	Key     string // of the current tab
	Content any    // of the current tab; nil in a live update if the tab has no live parts
}

func loadScreen(r *frame.Request, s *secret) (page frame.Page, err error) {
	view := screenView{secret: s, Key: cmp.Or(r.Get("tab"), "fields")}
	shown := slices.DeleteFunc(slices.Clone(tabs), func(t tab) bool { return t.reviewers && !s.Reviewer })
	if !slices.ContainsFunc(shown, func(t tab) bool { return t.key == view.Key }) {
		view.Key = "fields" // a link may come from someone with other roles
	}
	for _, t := range shown {
		view.Tabs = append(view.Tabs,
			frame.Link{Text: frame.Capitalize(t.key), URL: s.Tab(t.key), Current: t.key == view.Key})
		if t.key == view.Key {
			page, err = t.load(r, s)
		}
	}
	view.Content = page.Data
	page.Title, page.Data = s.Path, view
	return page, err
}

// displayName returns a principal's name. It omits the kind of users and workloads.
func displayName(principal string) string {
	if kind, rest, _ := strings.Cut(principal, "/"); kind == "user" || kind == "workload" {
		return rest
	}
	return principal
}

// authorName returns who stored a version. Nodes store versions only for rotations.
func authorName(principal string) string {
	if strings.HasPrefix(principal, "node/") {
		return "rotation"
	}
	return displayName(principal)
}

// principalURL returns the screen of a user or workload, or "" if there is none that v can see.
func principalURL(v frame.Viewer, principal string) string {
	switch who, err := name.ParsePrincipal(principal); {
	case err != nil || !v.Sees(who.Vault()):
	case who.Kind == name.KindUser:
		return frame.URL("/user", "name", who.Name)
	case who.Kind == name.KindWorkload:
		return frame.URL("/workload", "name", who.Name)
	}
	return ""
}

func loadEdit(_ *frame.Request, s *secret) (frame.Page, error) {
	return frame.Page{
		Title: "Edit details", Data: s,
		Commands: []string{frame.Command("hizo secret annotate", s.Name, "--owner", "OWNER", "--description", "TEXT")},
	}, nil
}

func annotate(r *frame.Request, of name.Resource) (frame.Outcome, error) {
	// Send only what the user has edited, because another user may have changed the rest.
	edited := func(field string) *string {
		if r.Get(field) == r.Get("old-"+field) {
			return nil
		}
		return new(r.Get(field))
	}
	req := &hizov1.PutMetadataRequest{
		Vault: of.Vault, Path: of.Path, MustExist: true, Owner: edited("owner"), Description: edited("description"),
	}
	if req.Owner == nil && req.Description == nil {
		return frame.Outcome{Message: "Nothing was changed."}, nil
	}
	_, err := secrets(r).PutMetadata(r.Ctx, req)
	return frame.Outcome{Message: "The owner and description are saved."}, err
}
