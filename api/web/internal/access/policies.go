package access

import (
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

func policyRoutes(h *frame.Handler) {
	h.Screen("/policies", frame.Screen{Template: "access-policies", Load: loadPolicies})
	h.Screen("/policy", frame.Screen{Template: "access-policy", Load: loadPolicy, Section: "/policies"})
	h.Dialog("edit-policy", frame.Dialog{Template: "access-edit-policy", Load: loadEditor, Icon: "shield", Class: "wide"})
	h.Action("/policies/preview", frame.Action{Do: previewPolicy})
	h.Action("/policies/save", frame.Action{Do: savePolicy})
	h.Dialog("delete-policy", frame.Dialog{
		Template: "access-delete-policy", Load: loadDeletePolicy, Icon: "trash", Class: "medium",
	})
	h.Action("/policies/delete", frame.Action{Do: deletePolicy})
}

// policySummary is a policy, and the scopes of its statements.
type policySummary struct {
	*hizov1.Policy
	Permits, Forbids bool
	Actions          []string
	Names            []string // users, workloads and vaults that the policy mentions
}

func summarize(p *hizov1.Policy) policySummary {
	s := policySummary{Policy: p}
	// A policy that no longer parses is shown without a summary, so that it can be corrected.
	statements, _ := policy.Statements(policy.Source{Name: p.GetName(), Text: p.GetText()})
	for _, statement := range statements {
		s.Permits, s.Forbids = s.Permits || !statement.Forbid, s.Forbids || statement.Forbid
		s.Names = append(s.Names, statement.Names...)
		for _, action := range statement.Actions {
			s.Actions = append(s.Actions, string(action))
		}
		if statement.Actions == nil {
			s.Actions = append(s.Actions, "all actions")
		}
	}
	s.Actions, s.Names = sortedSet(s.Actions), sortedSet(s.Names)
	return s
}

// FirstActions returns a short list of the policy's actions.
func (s policySummary) FirstActions() string { return abbreviate(s.Actions) }

// abbreviate returns a text such as "a, b, c and 4 more".
func abbreviate(list []string) string {
	const shown = 3
	if len(list) <= shown {
		return strings.Join(list, ", ")
	}
	return strings.Join(list[:shown], ", ") + " and " + strconv.Itoa(len(list)-shown) + " more"
}

type policiesView struct {
	frame.Viewer
	Rows            []policySummary
	List            *frame.List
	Custom, BuiltIn int
	Edits           bool
}

func loadPolicies(r *frame.Request) (frame.Page, error) {
	all, err := frame.AllPages(func(after *string) (*hizov1.ListPoliciesResponse, error) {
		return hizov1.NewPolicyServiceClient(r.Conn).ListPolicies(r.Ctx, &hizov1.ListPoliciesRequest{After: after})
	}, (*hizov1.ListPoliciesResponse).GetPolicies)
	builtIn := func(p *hizov1.Policy) bool { return p.GetShipped() }
	custom := func(p *hizov1.Policy) bool { return !p.GetShipped() }
	v := policiesView{Viewer: r.Viewer, Edits: r.HasRole(policy.SecurityEngineer)}
	v.Custom = len(slices.DeleteFunc(slices.Clone(all), builtIn))
	v.BuiltIn = len(all) - v.Custom
	var rows []*hizov1.Policy
	rows, v.List = frame.Paginate(r, all, frame.Table[*hizov1.Policy]{
		Placeholder: "Filter by name or text", DefaultSort: "name",
		Text: func(p *hizov1.Policy) string { return p.GetName() + " " + p.GetText() },
		Filters: []frame.Filter[*hizov1.Policy]{
			{Key: "custom", Label: "Custom", Match: custom}, {Key: "built-in", Label: "Built-in", Match: builtIn},
		},
		Sorts: map[string]func(a, b *hizov1.Policy) int{
			// Custom policies come first, because "false" sorts before "true".
			"name":    frame.By(func(p *hizov1.Policy) string { return strconv.FormatBool(p.GetShipped()) + p.GetName() }),
			"updated": frame.By((*hizov1.Policy).GetCreatedUnix),
		},
	})
	for _, p := range rows {
		v.Rows = append(v.Rows, summarize(p))
	}
	return frame.Page{Title: "Policies", Commands: []string{"hizo policy list"}, Data: v}, err
}

func getPolicy(r *frame.Request, name string) (*hizov1.Policy, error) {
	return hizov1.NewPolicyServiceClient(r.Conn).GetPolicy(r.Ctx, &hizov1.GetPolicyRequest{Name: name})
}

type policyView struct {
	frame.Viewer
	policySummary
	Edits    bool
	Lines    []string
	Mentions []frame.Link
}

func loadPolicy(r *frame.Request) (frame.Page, error) {
	p, err := getPolicy(r, r.Get("name"))
	if err != nil {
		return frame.Page{}, err
	}
	v := policyView{
		Viewer: r.Viewer, policySummary: summarize(p), Edits: r.HasRole(policy.SecurityEngineer) && !p.GetShipped(),
		Lines: strings.Split(strings.TrimSuffix(p.GetText(), "\n"), "\n"),
	}
	for _, mentioned := range v.Names {
		link := frame.Link{Text: mentioned, URL: identityURL(mentioned)}
		if vault, ok := strings.CutPrefix(mentioned, "vault/"); ok {
			link.URL = frame.URL("/secrets", "vault", vault)
		}
		v.Mentions = append(v.Mentions, link)
	}
	return frame.Page{Title: p.GetName(), Commands: []string{frame.Command("hizo policy show", p.GetName())}, Data: v}, nil
}
