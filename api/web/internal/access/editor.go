package access

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client/policydiff"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

const (
	previewTimeout = 10 * time.Second // after this time, a preview shows what it has found so far
	maxChanges     = 50               // number of changes that a preview lists
	maxLookups     = 20               // number of names whose existence a preview checks
)

const examplePolicy = `permit (
  principal == Hizo::Workload::"VAULT/NAME",
  action == Hizo::Action::"inject",
  resource == Hizo::Secret::"VAULT/PATH"
);
`

// loadEditor loads the form that edits the policy in the parameter "policy", or creates one.
func loadEditor(r *frame.Request) (page frame.Page, err error) {
	p := &hizov1.Policy{Text: examplePolicy}
	page.Title = "New policy"
	if r.Get("policy") != "" {
		p, err = getPolicy(r, r.Get("policy"))
		page.Title, page.Subtitle = "Edit policy", p.GetName()
	}
	view := struct{ Name, Text, Loaded string }{
		p.GetName(), p.GetText(), digestOf(policydiff.Draft{Text: p.GetText()}),
	}
	page.Data, page.Commands = view, []string{
		"hizo policy who VAULT/PATH --with policy.cedar",
		frame.Command("hizo policy put", cmp.Or(p.GetName(), "NAME"), "policy.cedar"),
	}
	if page.Subtitle != "" {
		page.Commands[0] += frame.Command(" --without", p.GetName())
	}
	return page, err
}

// lineNumbers returns the text of the editor's gutter. The style sheet clips it to the text area.
func lineNumbers() string {
	var b strings.Builder
	for i := range 999 {
		b.WriteString(strconv.Itoa(i+1) + "\n")
	}
	return b.String()
}

func draftOf(r *frame.Request) policydiff.Draft {
	return policydiff.Draft{Name: r.Get("name"), Text: r.TextArea("text")}
}

func digestOf(draft policydiff.Draft) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(draft.Name+"\x00"+draft.Text)))
}

// preview is what a change of a policy would do.
type preview struct {
	policydiff.Diff
	Rows        []previewRow
	Omitted     int      // number of changes that are not in Rows
	Gain, Lose  int      // numbers of principals
	NotCompared []string // the policy's actions that the comparison does not cover
	Unknown     []string // users and workloads that the draft names, but that do not exist
	Digest      string   // identifies the draft
	Unsaved     bool     // whether the user tried to save without having seen this preview
}

type previewRow struct {
	policydiff.Access
	Gains, Loses bool
	Count        int
	Secrets      string
}

// compare previews the replacement of a policy's text `old` by the draft.
func compare(r *frame.Request, old string, draft policydiff.Draft) (*preview, error) {
	vaults, err := r.Vaults()
	if err != nil {
		return nil, err
	}
	var statements []policy.Statement
	for _, text := range []string{old, draft.Text} {
		some, _ := policy.Statements(policy.Source{Name: draft.Name, Text: text}) // the service reports errors
		statements = append(statements, some...)
	}
	vaults = slices.DeleteFunc(vaults, func(vault string) bool {
		return !slices.ContainsFunc(statements, func(s policy.Statement) bool { return mayAffect(s, vault) })
	})
	ctx, cancel := context.WithTimeout(r.Ctx, previewTimeout)
	defer cancel()
	diff, err := policydiff.Compare(ctx, r.Conn, draft, vaults)
	if err != nil && ctx.Err() == nil {
		return nil, err
	}
	p := &preview{Diff: diff, Digest: digestOf(draft), NotCompared: notCompared(statements)}
	p.Groups = p.Groups && slices.ContainsFunc(statements, func(s policy.Statement) bool { return s.Forbid })
	p.Unknown = unknownIdentities(r, draft)
	principals := map[policydiff.Effect][]string{}
	for _, c := range diff.Changes {
		if principals[c.Effect] = append(principals[c.Effect], c.Principal); len(p.Rows) == maxChanges {
			p.Omitted++
			continue
		}
		p.Rows = append(p.Rows, previewRow{
			c.Access, c.Effect == policydiff.Gains, c.Effect == policydiff.Loses, len(c.Secrets), abbreviate(c.Secrets),
		})
	}
	p.Gain, p.Lose = len(sortedSet(principals[policydiff.Gains])), len(sortedSet(principals[policydiff.Loses]))
	return p, nil
}

// unknownIdentities finds misspelled names among the first users and workloads that a draft names.
func unknownIdentities(r *frame.Request, draft policydiff.Draft) []string {
	statements, _ := policy.Statements(policy.Source{Name: draft.Name, Text: draft.Text})
	var names []string
	for _, s := range statements {
		names = append(names, s.Names...)
	}
	names = slices.DeleteFunc(sortedSet(names), func(n string) bool { return strings.HasPrefix(n, "vault/") })
	return slices.DeleteFunc(names[:min(len(names), maxLookups)], func(n string) bool {
		_, err := hizov1.NewIdentityServiceClient(r.Conn).Get(r.Ctx, &hizov1.GetIdentityRequest{Principal: n})
		return frame.ReasonOf(err) != hizov1.ReasonNotFound
	})
}

// mayAffect reports whether a statement can change the access to the secrets of a vault. An
// upstream may use a secret of another vault.
func mayAffect(s policy.Statement, vault string) bool {
	return s.Vault == "" || s.Vault == vault || s.Actions == nil || slices.Contains(s.Actions, policy.Connect)
}

// notCompared returns the actions of the statements that policydiff does not examine.
func notCompared(statements []policy.Statement) (list []string) {
	for _, s := range statements {
		actions := s.Actions
		if actions == nil {
			actions = policy.Actions()
		}
		for _, action := range actions {
			if action.IsCustomizable() && !slices.Contains(policydiff.Actions(), string(action)) {
				list = append(list, string(action))
			}
		}
	}
	return sortedSet(list)
}

// checkDraft validates the form's policy, and previews it.
func checkDraft(r *frame.Request) (*preview, error) {
	draft := draftOf(r)
	if _, err := name.Policy(draft.Name); err != nil {
		return nil, frame.OnField("name", err)
	}
	// This call also authorizes the user, before the text is parsed.
	old, err := getPolicy(r, draft.Name)
	switch {
	case err != nil && frame.ReasonOf(err) != hizov1.ReasonNotFound:
		return nil, err
	case err == nil && r.Get("new") != "":
		return nil, frame.InvalidField("name", "A policy with this name exists. Choose another name, or edit that policy.")
	}
	if invalid, ok := errors.AsType[*policy.TextError](policy.Validate(draft.Name, draft.Text)); ok {
		var lines []string
		for _, p := range invalid.Problems {
			lines = append(lines, fmt.Sprintf("Line %d, column %d: %s", p.Line, p.Column, p.Message))
		}
		return nil, frame.InvalidField("text", strings.Join(lines, "\n"))
	}
	p, err := compare(r, old.GetText(), draft)
	return p, frame.OnField("text", err)
}

func previewPolicy(r *frame.Request) (frame.Outcome, error) {
	p, err := checkDraft(r)
	return frame.Outcome{Block: "access-preview", Data: p, Into: "policy-preview"}, err
}

// savePolicy stores a policy if the form holds the preview of this very text. Otherwise it shows the
// preview.
func savePolicy(r *frame.Request) (frame.Outcome, error) {
	draft := draftOf(r)
	if r.Get("previewed") != digestOf(draft) {
		p, err := checkDraft(r)
		if err != nil {
			return frame.Outcome{}, err
		}
		p.Unsaved = true
		return frame.Outcome{Block: "access-preview", Data: p, Into: "policy-preview"}, nil
	}
	// A stale form must not restore what another user has removed. If the texts are equal, this is a retry.
	now, err := getPolicy(r, draft.Name)
	if err != nil && frame.ReasonOf(err) != hizov1.ReasonNotFound {
		return frame.Outcome{}, err
	}
	if r.Form.Has("loaded") && now.GetText() != draft.Text && (err == nil || r.Get("new") == "") &&
		r.Get("loaded") != digestOf(policydiff.Draft{Text: now.GetText()}) {
		return frame.Outcome{}, frame.InvalidField("text",
			"Another user has changed or deleted this policy since you opened it. Copy your text, and open the policy again.")
	}
	saved, err := hizov1.NewPolicyServiceClient(r.Conn).PutPolicy(r.Ctx,
		&hizov1.PutPolicyRequest{Name: draft.Name, Text: draft.Text})
	out := frame.Outcome{Message: "The policy `" + saved.GetName() + "` is saved."}
	if len(saved.GetWarnings()) > 0 {
		out.Block, out.Data = "access-policy-saved", saved.GetWarnings()
	}
	return out, frame.OnField("text", err)
}

type deleteView struct {
	Name       string
	Preview    *preview
	PreviewErr error // must not prevent the deletion
}

func loadDeletePolicy(r *frame.Request) (frame.Page, error) {
	p, err := getPolicy(r, r.Get("policy"))
	if err != nil {
		return frame.Page{}, err
	}
	v := deleteView{Name: p.GetName()}
	v.Preview, v.PreviewErr = compare(r, p.GetText(), policydiff.Draft{Name: p.GetName()})
	return frame.Page{
		Title: "Delete policy", Subtitle: p.GetName(), Data: v,
		Commands: []string{frame.Command("hizo policy delete", p.GetName())},
	}, nil
}

func deletePolicy(r *frame.Request) (frame.Outcome, error) {
	_, err := hizov1.NewPolicyServiceClient(r.Conn).DeletePolicy(r.Ctx, &hizov1.DeletePolicyRequest{Name: r.Get("name")})
	return frame.Outcome{Go: "/policies"}, err
}
