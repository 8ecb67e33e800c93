package secret

import (
	"crypto/sha256"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// accessRow is one way in which a principal can access the secret.
type accessRow struct {
	*hizov1.AccessPath
	URL         string // of the principal's screen; empty if there is none that the viewer can see
	Vault, Path string // what a role is limited to; empty if it is not
	Revocable   bool   // the viewer can remove the role, share, policy or variables
	LastUnix    int64  // of the principal's last access; 0 if none was found
}

func accessRows(v frame.Viewer, of name.Resource, paths []*hizov1.AccessPath) (rows []accessRow) {
	for _, p := range paths {
		row, deciding := accessRow{AccessPath: p, URL: principalURL(v, p.GetPrincipal())}, ""
		switch i := strings.LastIndex(p.GetRevokeCommand(), " --vault "); {
		case p.GetKind() == "role" && i >= 0:
			row.Vault, deciding = of.Vault, of.Vault
			_, row.Path, _ = strings.Cut(p.GetRevokeCommand()[i:], " --path ")
		case p.GetKind() == "pipeline":
			deciding = name.VaultOf(p.GetName())
		case p.GetKind() == "share":
			deciding = of.Vault
		}
		row.Revocable = v.HasRoleIn(deciding, policy.SecurityEngineer)
		rows = append(rows, row)
	}
	return rows
}

// Permission returns what the principal can do with the secret.
func (a accessRow) Permission() string {
	if a.GetAction() == "put" {
		return "Write"
	}
	return frame.Capitalize(a.GetAction())
}

// Through returns what grants the access, such as "Role Writer in ml".
func (a accessRow) Through() string {
	switch {
	case a.GetKind() == "share":
		return "Share of " + a.Shared()
	case a.Vault != "":
		return "Role " + a.GetName() + " in " + strings.TrimSuffix(a.Vault+"/"+a.Path, "/")
	}
	return frame.Capitalize(a.GetKind()) + " " + a.GetName()
}

// Tracked reports whether the accesses on this path are releases that are audited under the
// principal's own name.
func (a accessRow) Tracked() bool {
	return a.GetKind() != "share" && a.GetAction() != "put" && !strings.HasPrefix(a.GetPrincipal(), "group/")
}

// Shared returns the resource of a share.
func (a accessRow) Shared() string { return strings.Join(a.GetReferences(), " ") }

// Scope returns the fields or upstreams that a pipeline references.
func (a accessRow) Scope() string {
	var parts []string
	for _, text := range a.GetReferences() {
		if ref, err := name.ParseGrant(text); err == nil {
			if text = ref.Field; text == name.AllFields {
				text = "All fields"
			}
			if ref.Version != 0 {
				text += fmt.Sprint(" of v", ref.Version)
			}
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, ", ")
}

// Icon returns the symbol for the kind of principal.
func (a accessRow) Icon() string {
	switch kind, _, _ := strings.Cut(a.GetPrincipal(), "/"); {
	case kind == "workload":
		return "box"
	case kind == "vault":
		return "db"
	case a.GetKind() == "role":
		return "shield"
	}
	return "user"
}

type accessView struct {
	*secret
	Rows    []accessRow
	List    *frame.List
	Graph   *graph
	Summary string // such as "3 workloads, 2 users"
	Omitted uint32 // paths beyond the limit of the RPC
	Recent  bool   // LastUnix covers only the most recent accesses
}

// PutsPolicies reports whether the viewer can change policies, which are cluster-wide.
func (s *secret) PutsPolicies() bool { return s.HasRole(policy.SecurityEngineer) }

func (s *secret) accessPaths(r *frame.Request) ([]accessRow, uint32, error) {
	who, err := hizov1.NewPolicyServiceClient(r.Conn).Who(r.Ctx, &hizov1.WhoCanRequest{Resource: s.Name})
	return accessRows(r.Viewer, s.Resource, who.GetPaths()), who.GetOmitted(), err
}

func loadAccessTab(r *frame.Request, s *secret) (frame.Page, error) {
	if r.Live { // evaluating the policies for every principal is too expensive to repeat
		return frame.Page{}, nil
	}
	rows, omitted, err := s.accessPaths(r)
	if err != nil && !isNotFound(err) {
		return frame.Page{}, err
	}
	given, err := s.releases(r)
	if err != nil {
		return frame.Page{}, err
	}
	last := map[string]int64{}
	for _, g := range given.GetReleases() {
		if g.GetHow() != "backup" {
			last[g.GetPrincipal()] = max(last[g.GetPrincipal()], g.GetTimeUnixMs()/1000)
		}
	}
	for i := range rows {
		rows[i].LastUnix = last[rows[i].GetPrincipal()]
	}
	consumers, err := s.consumers(r)
	view := &accessView{
		secret: s, Graph: newGraph(s, rows, consumers.GetConsumers()), Summary: countPrincipals(rows), Omitted: omitted,
		Recent: given.GetNextBefore() != 0 || given.GetGap() != nil,
	}
	view.Rows, view.List = frame.Paginate(r, rows, frame.Table[accessRow]{
		Placeholder: "Filter by identity or grant", DefaultSort: "through",
		Text: func(a accessRow) string { return a.GetPrincipal() + " " + a.Through() },
		Sorts: map[string]func(a, b accessRow) int{
			"identity":   frame.By(func(a accessRow) string { return displayName(a.GetPrincipal()) }),
			"permission": frame.By(accessRow.Permission), "through": frame.By(accessRow.Through),
			"last": frame.By(func(a accessRow) int64 { return a.LastUnix }),
		},
	})
	return frame.Page{Data: view, Commands: []string{frame.Command("hizo policy who", s.Name)}}, err
}

func countPrincipals(rows []accessRow) string {
	var parts []string
	for _, kind := range []string{"workload", "user", "group", "vault"} {
		found := map[string]bool{}
		for _, a := range rows {
			if strings.HasPrefix(a.GetPrincipal(), kind+"/") {
				found[a.GetPrincipal()] = true
			}
		}
		if len(found) > 0 {
			parts = append(parts, display.Plural(len(found), kind))
		}
	}
	return strings.Join(parts, ", ")
}

func loadRevoke(r *frame.Request, s *secret) (frame.Page, error) {
	rows, _, err := s.accessPaths(r)
	if err != nil {
		return frame.Page{}, err
	}
	i := slices.IndexFunc(rows, func(a accessRow) bool {
		return a.GetPrincipal() == r.Get("principal") && a.Through() == r.Get("through")
	})
	if i < 0 {
		return frame.Page{}, frame.Invalid("This access no longer exists. Reload the page.")
	}
	return frame.Page{Title: "Revoke access", Commands: []string{rows[i].GetRevokeCommand()}, Data: struct {
		*secret
		Row accessRow
	}{s, rows[i]}}, nil
}

// revokeAccess removes what grants access to a secret.
func revokeAccess(r *frame.Request, _ name.Resource) (_ frame.Outcome, err error) {
	by, principal := r.Get("by"), r.Get("principal")
	vault, pipeline, _ := strings.Cut(by, "/")
	pipelines := hizov1.NewPipelineServiceClient(r.Conn)
	switch r.Get("kind") {
	case "role":
		_, err = hizov1.NewIdentityServiceClient(r.Conn).RevokeRole(r.Ctx,
			&hizov1.RoleRequest{Role: by, Name: principal, Vault: r.Get("vault"), Path: r.Get("path")})
	case "share":
		_, err = hizov1.NewVaultServiceClient(r.Conn).RemoveShare(r.Ctx,
			&hizov1.ShareRequest{Resource: r.Get("shared"), With: by})
	case "policy":
		_, err = hizov1.NewPolicyServiceClient(r.Conn).DeletePolicy(r.Ctx, &hizov1.DeletePolicyRequest{Name: by})
	case "variables":
		_, err = pipelines.SetVariables(r.Ctx,
			&hizov1.SetVariablesRequest{Vault: vault, Name: pipeline, Unset: strings.Fields(r.Get("variables"))})
	case "pipeline":
		if strings.HasPrefix(principal, "workload/") { // it is in the pipeline's vault
			_, err = pipelines.SetIdentities(r.Ctx,
				&hizov1.SetIdentitiesRequest{Vault: vault, Name: pipeline, Remove: []string{path.Base(principal)}})
		} else {
			_, err = pipelines.SetUsers(r.Ctx,
				&hizov1.SetUsersRequest{Vault: vault, Name: pipeline, Users: []string{principal}, Remove: true})
		}
	default:
		err = frame.Invalid("Choose a role, a policy, a share or a pipeline.")
	}
	return frame.Outcome{Message: "Access is revoked. Values already received stay valid until rotated."}, err
}

func loadTestPolicy(_ *frame.Request, s *secret) (frame.Page, error) {
	return frame.Page{
		Title: "Test a policy", Data: s, Commands: []string{frame.Command("hizo policy who", s.Name, "--with", "FILE")},
	}, nil
}

// draftView shows how a draft policy would change the access to the secret.
type draftView struct {
	Name, Policy string
	Replaces     string // digest of the stored policy of that name, if any
	Changes      []accessRow
	More         bool
}

func testPolicy(r *frame.Request, of name.Resource) (frame.Outcome, error) {
	d, policies := draftView{Name: of.String(), Policy: r.Get("policy")}, hizov1.NewPolicyServiceClient(r.Conn)
	if _, err := name.Policy(d.Policy); err != nil {
		return frame.Outcome{}, frame.OnField("policy", err)
	}
	who, err := policies.Who(r.Ctx,
		&hizov1.WhoCanRequest{Resource: d.Name, DraftName: d.Policy, DraftText: r.TextArea("text")})
	if err != nil {
		return frame.Outcome{}, frame.OnField("text", err)
	}
	if d.Replaces, err = storedPolicy(r, d.Policy); err != nil {
		return frame.Outcome{}, err
	}
	d.Changes = slices.DeleteFunc(accessRows(r.Viewer, of, who.GetPaths()), func(a accessRow) bool {
		return a.GetChange() == ""
	})
	d.More = who.GetOmitted() > 0 && len(d.Changes) == len(who.GetPaths())
	return frame.Outcome{Block: "secret-draft", Data: d}, nil
}

func digestOf(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// storedPolicy returns the digest of a policy's text, or "" if there is no such policy.
func storedPolicy(r *frame.Request, policy string) (string, error) {
	p, err := hizov1.NewPolicyServiceClient(r.Conn).GetPolicy(r.Ctx, &hizov1.GetPolicyRequest{Name: policy})
	if isNotFound(err) {
		return "", nil
	}
	return digestOf(p.GetText()), err
}

func putPolicy(r *frame.Request, _ name.Resource) (frame.Outcome, error) {
	stored, err := storedPolicy(r, r.Get("policy"))
	if err != nil {
		return frame.Outcome{}, err
	}
	if stored != r.Get("replaces") && stored != digestOf(r.TextArea("text")) { // the latter is a retry
		return frame.Outcome{}, apierror.Conflict("The stored policy has changed since the test. Test your text again.")
	}
	p, err := hizov1.NewPolicyServiceClient(r.Conn).PutPolicy(r.Ctx,
		&hizov1.PutPolicyRequest{Name: r.Get("policy"), Text: r.TextArea("text")})
	return frame.Outcome{Message: "The policy `" + p.GetName() + "` is saved."}, err
}
