package auth

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type bindingCmd struct {
	Put    bindingPutCmd    `cmd:"" help:"Let tokens with certain claims log in as a workload."`
	List   bindingListCmd   `cmd:"" help:"List bindings."`
	Show   bindingShowCmd   `cmd:"" help:"Show a binding."`
	Delete bindingDeleteCmd `cmd:"" help:"Delete a binding and revoke all tokens issued through it."`
	Test   bindingTestCmd   `cmd:"" help:"Show whether a token matches a binding, and why, without logging in."`
}

type bindingPutCmd struct {
	Name      string       `arg:"" name:"vault/binding" help:"Name of the binding."`
	Issuer    string       `required:"" placeholder:"NAME" help:"The identity provider that signs the tokens."`
	Workload  string       `required:"" placeholder:"NAME" help:"The workload that such tokens log in as. It must be in the binding's vault."`
	Match     []string     `sep:"none" placeholder:"EXPR" help:"Claims that must match, such as 'repository == \"org/model\" && ref == \"refs/heads/main\"' or repository=org/model. If you repeat the flag, all conditions must be true."`
	Condition string       `placeholder:"CEDAR" help:"Cedar expression over context.claims that must also be true. Use @FILE to read it from a file."`
	Carry     []string     `placeholder:"CLAIM" help:"Additional claims to pass to policies in context.claims."`
	MaxTTL    cli.Duration `name:"max-ttl" placeholder:"DURATION" help:"Maximum lifetime of a token, including renewals (default: 1h; at most 24h)."`
}

func (c *bindingPutCmd) Run(s *cli.Session, cl *client.Client) error {
	in := &hizov1.Binding{
		Name: c.Name, Issuer: c.Issuer, Workload: c.Workload, Condition: c.Condition, Carry: c.Carry,
		MaxTtlSeconds: c.MaxTTL.Seconds(),
	}
	for _, text := range c.Match {
		claims, err := parseMatch(text)
		if err != nil {
			return err
		}
		in.Match = append(in.Match, claims...)
	}
	if path, ok := strings.CutPrefix(c.Condition, "@"); ok {
		text, err := cli.ReadFile(path, cli.MaxPolicy)
		if err != nil {
			return fmt.Errorf("condition: %w", err)
		}
		in.Condition = string(text)
	}
	b, err := cl.Issuers().PutBinding(s.Ctx, &hizov1.PutBindingRequest{Binding: in})
	return s.ShowResult(b, err, bindingTable(b))
}

var errMatch = errors.New(`--match takes 'CLAIM == "VALUE" && CLAIM == "VALUE"' or CLAIM=VALUE: use --condition for any other expression`)

// parseMatch parses the value of one --match flag, which supports only the operators == and &&.
// Other expressions belong in --condition, which the server parses in the Cedar policy language.
func parseMatch(text string) ([]*hizov1.Claim, error) {
	name, value, plain := strings.Cut(text, "=")
	if plain && !strings.HasPrefix(value, "=") && claimName(name) {
		return []*hizov1.Claim{{Name: name, Value: value}}, nil
	}
	var out []*hizov1.Claim
	for rest := text; ; {
		name, after, ok := strings.Cut(rest, "==")
		name = strings.TrimSpace(name)
		if !ok || !claimName(name) {
			return nil, errMatch
		}
		after = strings.TrimSpace(after)
		quoted, err := strconv.QuotedPrefix(after)
		if err != nil || quoted[0] != '"' {
			return nil, errMatch
		}
		value, err := strconv.Unquote(quoted)
		if err != nil {
			return nil, errMatch
		}
		out = append(out, &hizov1.Claim{Name: name, Value: value})
		after = strings.TrimSpace(after[len(quoted):])
		if after == "" {
			return out, nil
		}
		if rest, ok = strings.CutPrefix(after, "&&"); !ok {
			return nil, errMatch
		}
	}
}

// claimName reports whether s is valid as an unquoted claim name.
func claimName(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(r rune) bool {
		return r <= ' ' || strings.ContainsRune(`"'!<>=&|()`, r)
	})
}

func bindingTable(b *hizov1.Binding) cli.Table {
	t := cli.Table{Rows: [][]string{{"binding", b.GetName()}, {"issuer", b.GetIssuer()}, {"workload", b.GetWorkload()}}}
	for _, m := range b.GetMatch() {
		t.Add("match", matchText(m))
	}
	if b.GetCondition() != "" {
		t.Add("condition", b.GetCondition())
	}
	if len(b.GetCarry()) > 0 {
		t.Add("carries", strings.Join(b.GetCarry(), ", "))
	}
	t.Add("max TTL", cli.FormatSeconds(b.GetMaxTtlSeconds()))
	t.Add("by", b.GetBy())
	t.Add("created", cli.FormatTime(b.GetCreatedUnix()))
	return t
}

func matchText(c *hizov1.Claim) string { return c.GetName() + " == " + strconv.Quote(c.GetValue()) }

type bindingListCmd struct {
	Vault string `arg:"" optional:"" help:"List only the bindings in this vault."`
}

func (c *bindingListCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Issuers().ListBindings(s.Ctx, &hizov1.ListBindingsRequest{Vault: c.Vault})
	t := cli.Table{Head: []string{"BINDING", "ISSUER", "WORKLOAD", "CONDITIONS"}}
	for _, b := range l.GetBindings() {
		var conditions []string
		for _, m := range b.GetMatch() {
			conditions = append(conditions, matchText(m))
		}
		if b.GetCondition() != "" {
			conditions = append(conditions, b.GetCondition())
		}
		t.Add(b.GetName(), b.GetIssuer(), b.GetWorkload(), strings.Join(conditions, " && "))
	}
	return s.ShowResult(l, err, t)
}

type bindingShowCmd struct {
	Name string `arg:"" name:"vault/binding" help:"Name of the binding."`
}

func (c *bindingShowCmd) Run(s *cli.Session, cl *client.Client) error {
	b, err := cl.Issuers().GetBinding(s.Ctx, &hizov1.GetBindingRequest{Name: c.Name})
	return s.ShowResult(b, err, bindingTable(b))
}

type bindingDeleteCmd struct {
	Name string `arg:"" name:"vault/binding" help:"Name of the binding."`
	Yes  bool   `help:"Skip the confirmation prompt."`
}

func (c *bindingDeleteCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm(fmt.Sprintf("Delete the binding %s and revoke all tokens issued through it?", c.Name),
		c.Yes); err != nil {
		return err
	}
	r, err := cl.Issuers().DeleteBinding(s.Ctx, &hizov1.DeleteBindingRequest{Name: c.Name})
	return s.ShowResult(r, err, cli.Pair("deleted", c.Name))
}

type bindingTestCmd struct {
	Name          string `arg:"" name:"vault/binding" help:"Name of the binding."`
	WorkloadToken string `default:"-" placeholder:"FILE" help:"File with a JWT or an X.509-SVID certificate chain (PEM). Use - for standard input."`
}

func (c *bindingTestCmd) Run(s *cli.Session, cl *client.Client) error {
	token, err := s.ReadSecretFile(c.WorkloadToken, "workload token")
	if err != nil {
		return err
	}
	out, err := cl.Issuers().TestBinding(s.Ctx, &hizov1.TestBindingRequest{
		Name: c.Name, Token: strings.TrimSpace(string(token)),
	})
	if err != nil {
		return err
	}
	t := cli.Table{}
	for _, check := range out.GetChecks() {
		t.Add(map[bool]string{true: "ok", false: "NO"}[check.GetOk()], check.GetWhat(), check.GetDetail())
	}
	t.Add("", "matches", cli.YesNo(out.GetMatches()))
	if err := s.Show(out, t); err != nil {
		return err
	}
	if !out.GetMatches() {
		return &cli.ExitError{Code: cli.ExitRejected}
	}
	return nil
}
