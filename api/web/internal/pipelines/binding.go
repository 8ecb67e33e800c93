package pipelines

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// tokenSeconds is the maximum lifetime of the tokens that are issued through a new binding.
const tokenSeconds = 3600

type binding struct {
	*hizov1.Binding
	Platform *platform
	Trusted  *hizov1.Issuer // nil if the issuer was deleted
}

// Summary returns the values of the claims that must match.
func (b binding) Summary() string {
	var values []string
	for _, c := range b.Match {
		if c.Name != "ref_type" {
			values = append(values, strings.TrimPrefix(c.Value, "refs/heads/"))
		}
	}
	return strings.Join(values, " · ")
}

// Command returns the command with which a job logs in through the binding.
func (b binding) Command() string {
	return frame.Command("hizo run "+b.Platform.LoginFlags, "--as", b.Workload, "--", "COMMAND")
}

func listIssuers(r *frame.Request) ([]*hizov1.Issuer, error) {
	return frame.AllPages(func(after *string) (*hizov1.ListIssuersResponse, error) {
		return hizov1.NewIssuerServiceClient(r.Conn).ListIssuers(r.Ctx, &hizov1.ListIssuersRequest{After: after})
	}, (*hizov1.ListIssuersResponse).GetIssuers)
}

func listBindings(r *frame.Request, vault string) ([]*hizov1.Binding, error) {
	return frame.AllPages(func(after *string) (*hizov1.ListBindingsResponse, error) {
		return hizov1.NewIssuerServiceClient(r.Conn).ListBindings(r.Ctx,
			&hizov1.ListBindingsRequest{Vault: vault, After: after})
	}, (*hizov1.ListBindingsResponse).GetBindings)
}

// bindingsByWorkload returns the bindings of a vault, keyed by the workload's VAULT/NAME.
func bindingsByWorkload(r *frame.Request, vault string) (map[string][]binding, error) {
	list, err := listBindings(r, vault)
	if err != nil || len(list) == 0 {
		return nil, err
	}
	issuers, err := listIssuers(r)
	byName, out := map[string]*hizov1.Issuer{}, map[string][]binding{}
	for _, issuer := range issuers {
		byName[issuer.Name] = issuer
	}
	for _, b := range list {
		issuer := byName[b.Issuer]
		out[b.Workload] = append(out[b.Workload], binding{b, guessPlatform(issuer, b.Match), issuer})
	}
	return out, err
}

// bindingsOf returns the bindings of a workload, with the whole text of their conditions.
func bindingsOf(r *frame.Request, workload string) ([]binding, error) {
	all, err := bindingsByWorkload(r, name.VaultOf(workload))
	list := all[workload]
	for i := range list {
		if err == nil && list[i].Condition != "" {
			list[i].Binding, err = hizov1.NewIssuerServiceClient(r.Conn).GetBinding(r.Ctx,
				&hizov1.GetBindingRequest{Name: list[i].Name})
		}
	}
	return list, err
}

// bindingChoice is the data of the template "workload-binding".
type bindingChoice struct {
	Platforms []*platform
	Platform  *platform // nil for no binding
	Optional  bool      // whether "no binding" is offered
	// Issuers are the issuers of the platform, and Others those of an unknown platform.
	Issuers, Others []*hizov1.Issuer
	AddsIssuers     bool // whether the user can add an issuer
}

// chooseBinding offers the issuers of the platform in the URL. The default is the platform of the
// first issuer.
func chooseBinding(r *frame.Request, optional bool) (*bindingChoice, error) {
	issuers, err := listIssuers(r)
	c := &bindingChoice{
		Platforms: platforms, Platform: findPlatform(r.Get("platform")), Optional: optional,
		AddsIssuers: r.HasRole(policy.SecurityEngineer),
	}
	switch {
	case c.Platform != nil, optional && r.Get("platform") == "none":
	case len(issuers) > 0:
		c.Platform = guessPlatform(issuers[0], nil)
	default:
		c.Platform = platforms[0]
	}
	for _, issuer := range issuers {
		switch p := guessPlatform(issuer, nil); {
		case p == c.Platform:
			c.Issuers = append(c.Issuers, issuer)
		// The guess can be wrong, but only about the kind of OIDC provider.
		case p == otherOIDC && c.Platform != spiffe, p != spiffe && c.Platform == otherOIDC:
			c.Others = append(c.Others, issuer)
		}
	}
	return c, err
}

// Possible reports whether there is an issuer to select.
func (c *bindingChoice) Possible() bool { return c.Platform != nil && len(c.Issuers)+len(c.Others) > 0 }

// IssuerCommand returns the command that adds an issuer for the platform.
func (c *bindingChoice) IssuerCommand() string {
	return "hizo auth issuer put " + c.Platform.Key + " " + c.Platform.IssuerFlags
}

func (c *bindingChoice) commands(workload string) []string {
	if c.Platform == nil {
		return nil
	}
	args := []string{name.VaultOf(workload) + "/BINDING", "--issuer", "ISSUER", "--workload", withoutVault(workload)}
	for _, f := range c.Platform.Claims {
		args = append(args, "--match", f.Claim+"="+f.prefix+"VALUE")
		if f.implies != nil {
			args = append(args, "--match", f.implies.Name+"="+f.implies.Value)
		}
	}
	if len(c.Platform.Claims) == 0 {
		args = append(args, "--match", "CLAIM=VALUE")
	}
	return []string{frame.Command("hizo auth binding put", args...)}
}

// readBinding returns the binding that the template "workload-binding" has submitted, without a name.
func readBinding(r *frame.Request, workload string) (*hizov1.Binding, error) {
	b := &hizov1.Binding{
		Issuer: r.Get("issuer"), Workload: workload, Condition: r.Get("condition"), MaxTtlSeconds: tokenSeconds,
	}
	if _, err := name.Issuer(b.Issuer); err != nil {
		return nil, frame.InvalidField("issuer", "Select the issuer that signs the job's tokens.")
	}
	for _, f := range cmp.Or(findPlatform(r.Get("platform")), otherOIDC).Claims {
		switch value := r.Get("claim." + f.Claim); {
		case value != "":
			value = f.prefix + strings.TrimPrefix(value, f.prefix)
			b.Match = append(b.Match, &hizov1.Claim{Name: f.Claim, Value: value})
			if f.implies != nil {
				b.Match = append(b.Match, proto.CloneOf(f.implies))
			}
		case !f.Optional:
			return nil, frame.InvalidField("claim."+f.Claim, "Enter a value such as "+f.Example+".")
		}
	}
	for i, row := range pairs(r, "claim", "value") {
		switch {
		case row == [2]string{}:
		case row[0] == "", slices.ContainsFunc(b.Match, func(c *hizov1.Claim) bool { return c.Name == row[0] }):
			return nil, frame.InvalidField(fmt.Sprint("claim#", i), "Enter a claim that the form does not compare yet.")
		case row[1] == "":
			return nil, frame.InvalidField(fmt.Sprint("value#", i), "Enter the exact value of the claim.")
		default:
			b.Match = append(b.Match, &hizov1.Claim{Name: row[0], Value: row[1]})
		}
	}
	if len(b.Match) == 0 && b.Condition == "" {
		return nil, frame.InvalidField("claim", "Enter a claim. Without one, every token of the issuer could log in.")
	}
	slices.SortFunc(b.Match, func(a, b *hizov1.Claim) int { return strings.Compare(a.Name, b.Name) })
	return b, nil
}

// putBinding names a binding after its workload and issuer, and stores it in the given step of the
// action. PutBinding replaces a binding of the same name, so the name gets a number if it is taken.
// An equal binding keeps its name, so that a retry sends the same request.
func putBinding(r *frame.Request, step int, b *hizov1.Binding) error {
	vault := name.VaultOf(b.Workload)
	list, err := listBindings(r, vault)
	if err != nil {
		return err
	}
	taken := map[string]bool{}
	for _, old := range list {
		settings := proto.CloneOf(old)
		settings.Name, settings.By, settings.CreatedUnix = "", "", 0
		taken[old.Name] = !proto.Equal(b, settings)
	}
	base := withoutVault(b.Workload) + "-" + b.Issuer
	base = vault + "/" + strings.TrimRight(base[:min(len(base), name.MaxPolicy-len("-9999"))], "-_.")
	b.Name = base
	for n := 2; taken[b.Name]; n++ {
		b.Name = fmt.Sprint(base, "-", n)
	}
	_, err = hizov1.NewIssuerServiceClient(r.Conn).PutBinding(r.Step(step), &hizov1.PutBindingRequest{Binding: b})
	return err
}

type newBindingView struct {
	Workload string
	Binding  *bindingChoice
}

func loadNewBinding(r *frame.Request) (frame.Page, error) {
	id, err := openWorkload(r)
	if err != nil {
		return frame.Page{}, err
	}
	c, err := chooseBinding(r, false)
	return frame.Page{Title: "Add binding", Subtitle: id, Data: newBindingView{id, c}, Commands: c.commands(id)}, err
}

func createBinding(r *frame.Request) (frame.Outcome, error) {
	id, err := name.Workload(r.Get("workload"))
	if err != nil {
		return frame.Outcome{}, err
	}
	b, err := readBinding(r, id)
	if err == nil {
		err = putBinding(r, 0, b)
	}
	return frame.Outcome{Message: "Added the binding " + b.GetName() + "."}, err
}

func loadDeleteBinding(r *frame.Request) (frame.Page, error) {
	id := r.Get("binding")
	b, err := hizov1.NewIssuerServiceClient(r.Conn).GetBinding(r.Ctx, &hizov1.GetBindingRequest{Name: id})
	if err == nil && !r.HasRoleIn(name.VaultOf(id), policy.SecurityEngineer) {
		err = needsRole(policy.SecurityEngineer)
	}
	return frame.Page{
		Title: "Delete binding", Subtitle: id, Commands: []string{frame.Command("hizo auth binding delete", id)},
		Data: confirmation{
			Action: "/workload/unbind", Fields: url.Values{"binding": {id}}, Button: "Delete binding",
			Consequence: "Jobs can no longer log in as " + b.GetWorkload() + " through this binding. " +
				"All tokens that were issued through it are revoked, including those of running jobs.",
		},
	}, err
}

func deleteBinding(r *frame.Request) (frame.Outcome, error) {
	_, err := hizov1.NewIssuerServiceClient(r.Conn).DeleteBinding(r.Ctx,
		&hizov1.DeleteBindingRequest{Name: r.Get("binding")})
	return frame.Outcome{Message: "Deleted the binding " + r.Get("binding") + "."}, err
}
