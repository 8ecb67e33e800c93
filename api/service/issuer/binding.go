package issuer

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Size limits of a claim binding.
const (
	maxMatches    = 16
	maxCarry      = 16
	maxClaimName  = 256  // in bytes
	maxClaimValue = 1024 // in bytes
)

// defaultBindingTTL is the default maximum lifetime of a token issued through a binding.
const defaultBindingTTL = time.Hour

// PutBinding creates or updates a binding, which maps an issuer's claims to a workload.
func (s *Service) PutBinding(ctx context.Context, req *hizov1.PutBindingRequest) (*hizov1.Binding, error) {
	in := req.GetBinding()
	if _, err := name.Binding(in.GetName()); err != nil {
		return nil, err
	}
	if _, err := name.Issuer(in.GetIssuer()); err != nil {
		return nil, err
	}
	workload, err := request.ParseOwnWorkload(name.VaultOf(in.GetName()), in.GetWorkload())
	if err != nil {
		return nil, err
	}
	if in.GetMaxTtlSeconds() == 0 {
		in.MaxTtlSeconds = int64(defaultBindingTTL / time.Second)
	}
	ttl, err := request.ParseTTL(in.GetMaxTtlSeconds(), gate.MaxTokenTTL)
	if err != nil {
		return nil, err
	}
	match, err := parseMatches(in.GetMatch())
	if err != nil {
		return nil, err
	}
	if err := checkClaimNames(in.GetCarry()); err != nil {
		return nil, err
	}
	record := fsm.ClaimBinding{
		Name: in.GetName(), Issuer: in.GetIssuer(), Workload: workload.Name, Match: match,
		Condition: in.GetCondition(), Carry: in.GetCarry(), MaxTTL: ttl.Milliseconds(),
	}
	if len(match) == 0 && record.Condition == "" {
		return nil, apierror.Invalid("match",
			"this binding would accept every token of the issuer: give --match or --condition")
	}
	// Parse the condition only for authorized callers, and only once per request.
	compile := sync.OnceValues(func() (*federation.Binding, error) { return federation.CompileBinding(record) })
	t := request.OnBinding(policy.BindingPut, record.Name)
	t.Detail = "workload/" + record.Workload + " by issuer " + record.Issuer
	t.About = []string{fsm.ObjIssuer(record.Issuer), "workload/" + record.Workload}
	call := &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t},
		Object: "issuer " + record.Issuer + " or workload " + record.Workload,
	}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		b, err := compile()
		if err != nil {
			return nil, err
		}
		a.DependOn(fsm.ObjIssuer(record.Issuer))
		if i, ok := a.Store.Issuer(record.Issuer); ok {
			if err := checkBinding(i.URL, b); err != nil {
				return nil, err
			}
		}
		record.By, record.Created = a.Caller.Name, a.Now
		record.MAC, err = a.MAC(record)
		call.Detail = bindingRules(&record)
		put := &fsm.ClaimBindingPut{Binding: record}
		a.DependOn(fsm.ObjClaimBinding(record.Name))
		if earlier, ok := a.Store.ClaimBinding(record.Name); ok && !b.CanRecheck(earlier) {
			put.Binding.Epoch = fsm.NewEpoch
		}
		return put, err
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	if now, ok := res.Store.ClaimBinding(record.Name); ok {
		record = now
	}
	return bindingToProto(record), nil
}

// bindingRules describes for the audit log which tokens a validated binding accepts.
func bindingRules(b *fsm.ClaimBinding) string {
	var rules []string
	for _, c := range b.Match {
		rules = append(rules, fmt.Sprintf("%q=%q", c.Name, c.Value))
	}
	if b.Condition != "" {
		rules = append(rules, fmt.Sprintf("%q", b.Condition))
	}
	return fmt.Sprintf("if %s, for %s", request.Summarize(strings.Join(rules, " and ")),
		time.Duration(b.MaxTTL)*time.Millisecond)
}

func parseMatches(in []*hizov1.Claim) ([]fsm.Claim, error) {
	if len(in) > maxMatches {
		return nil, apierror.Invalid("match", "a binding compares at most %d claims", maxMatches)
	}
	var out []fsm.Claim
	for _, c := range in {
		if err := checkClaimNames([]string{c.GetName()}); err != nil {
			return nil, err
		}
		if len(c.GetValue()) > maxClaimValue || !isClaimText(c.GetValue()) {
			return nil, apierror.Invalid("match", "the value of a claim is text of at most %d bytes", maxClaimValue)
		}
		out = append(out, fsm.Claim{Name: c.GetName(), Value: c.GetValue()})
	}
	slices.SortFunc(out, func(a, b fsm.Claim) int { return strings.Compare(a.Name, b.Name) })
	for i := range len(out) - 1 {
		if out[i].Name == out[i+1].Name {
			return nil, apierror.Invalid("match",
				"a claim is compared twice: no token has both values, so make two bindings")
		}
	}
	return out, nil
}

func checkClaimNames(names []string) error {
	if len(names) > maxCarry {
		return apierror.Invalid("carry", "a login carries at most %d further claims", maxCarry)
	}
	for _, n := range names {
		if n == "" || len(n) > maxClaimName || !isClaimText(n) {
			return apierror.Invalid("claim", "the name of a claim is text of 1 to %d bytes", maxClaimName)
		}
	}
	return nil
}

func isClaimText(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}

// multiTenantIssuers lists public issuers that sign tokens for all their customers. Each issuer has
// a set of claims that identify the tenant, with a regular expression per claim. A binding must
// restrict one of these claims to a value that matches the expression. A partial name such as
// "org*" does not match, because an attacker could register "org-evil".
//
// Three claims need special care:
//   - GitHub's job_workflow_ref does not identify the tenant, because anyone can call a public
//     reusable workflow.
//   - GitHub's sub is accepted only if it names the repository or its owner, because it can be
//     customized to hold just the job_workflow_ref.
//   - Google's email is accepted only as a complete address, because many domains give addresses to
//     anyone.
var multiTenantIssuers = map[string]map[string]*regexp.Regexp{
	"https://token.actions.githubusercontent.com": {
		"repository": wholeOwner, "repository_id": wholeOwner, "repository_owner": wholeOwner,
		"repository_owner_id": wholeOwner, "workflow_ref": wholeOwner,
		"sub": regexp.MustCompile(
			`^([^*]*:)?(repo|repository|repository_id|repository_owner|repository_owner_id):[^:/*]+[:/\n]`),
	},
	"https://gitlab.com": {
		"project_path": wholeOwner, "project_id": wholeOwner, "namespace_path": wholeOwner, "namespace_id": wholeOwner,
		"sub": regexp.MustCompile(`^project_path:[^/*]+/`),
	},
	"https://accounts.google.com": {"sub": wholeOwner, "hd": wholeOwner, "email": regexp.MustCompile(`\n$`)},
	"https://agent.buildkite.com": {
		"organization_slug": wholeOwner, "organization_id": wholeOwner,
		"sub": regexp.MustCompile(`^organization:[^:*]+[:\n]`),
	},
}

// entraIssuer matches the issuers of Microsoft Entra ID (Azure), for tokens of version 1 and 2.
var entraIssuer = regexp.MustCompile(`^https://(sts\.windows\.net|sts\.chinacloudapi\.cn|` +
	`login\.microsoftonline\.(com|us)|login\.partner\.microsoftonline\.cn|[^/]+\.(ciamlogin|b2clogin)\.com)/`)

// entraClaims identify a principal of an Entra tenant. The tenant itself is not enough: it also signs
// for guests and for other organizations' applications, and one tenant holds all personal accounts.
// xms_mirid is the resource ID of a managed identity.
var entraClaims = map[string]*regexp.Regexp{
	"oid": wholeOwner, "sub": regexp.MustCompile(`\n$`), "xms_mirid": regexp.MustCompile(`^/subscriptions/[^/*]+/`),
}

// tenantClaims returns the claims of which a binding must restrict one, or nil if the issuer is not
// known to sign for outsiders.
func tenantClaims(url string) map[string]*regexp.Regexp {
	if entraIssuer.MatchString(url) {
		return entraClaims
	}
	return multiTenantIssuers[strings.TrimSuffix(url, "/")]
}

// isAWS reports whether url is the issuer of an AWS account, such as
// https://ID.tokens.sts.global.api.aws.
func isAWS(url string) bool { return strings.Contains(url, ".tokens.sts.") }

// checkBinding rejects a binding that outsiders could satisfy, or that uses a claim whose value the
// caller chooses: AWS copies the parameters Tags and Scope of GetWebIdentityToken into the token.
func checkBinding(url string, b *federation.Binding) error {
	for _, claim := range b.ClaimNames() { // policies rely on the carried claims
		if isAWS(url) && (claim == "scope" || strings.HasPrefix(claim, "https://sts.amazonaws.com/.request_tags.")) {
			return apierror.Invalid("match",
				"the caller chooses the claims request_tags and scope of an AWS token: compare sub with the role's ARN")
		}
	}
	return checkTenant(url, b.Match, b.Compiled)
}

// wholeOwner matches claim values and patterns that spell out the owner's full name. It matches
// "org/model" and "org/*", but not "org*".
var wholeOwner = regexp.MustCompile(`^[^/*]+[/\n]`)

// checkTenant rejects a binding that would accept any tenant of a multi-tenant issuer. For example,
// the condition ref == "refs/heads/main" holds for anyone's repository.
func checkTenant(url string, match []fsm.Claim, c *policy.Condition) error {
	own := tenantClaims(url)
	if own == nil {
		return nil
	}
	says := func(claim, text string) bool { return own[claim] != nil && own[claim].MatchString(text) }
	if slices.ContainsFunc(match, func(m fsm.Claim) bool { return says(m.Name, m.Value+"\n") }) ||
		c != nil && c.Demands(says) {
		return nil
	}
	return apierror.Invalid("match",
		"this issuer signs for everybody who has an account there, and outsiders can satisfy this binding: compare one of %s with your own", strings.Join(slices.Sorted(maps.Keys(own)), ", "))
}

// checkBindings runs when an issuer is created or its URL changes. Every existing binding of the
// issuer must pass checkBinding for the new URL. Even a new issuer may have bindings, left over from
// a deleted issuer of the same name.
func checkBindings(a *gate.Attempt, next *fsm.Issuer) error {
	a.DependOn(fsm.ObjIssuer(next.Name))
	if old, _ := a.Store.Issuer(next.Name); old.URL == next.URL || tenantClaims(next.URL) == nil && !isAWS(next.URL) {
		return nil
	}
	a.DependOn(fsm.ObjClaimBindings)
	for _, b := range a.Store.ClaimBindings() {
		if b.Issuer != next.Name {
			continue
		}
		// A condition that does not parse counts as no condition.
		if compiled, _ := federation.CompileBinding(b); checkBinding(next.URL, compiled) == nil {
			continue
		}
		problem := "this issuer signs for everybody who has an account there, and outsiders could satisfy"
		if isAWS(next.URL) {
			problem = "the caller chooses a claim that is used by"
		}
		return apierror.Invalid("url", "%s the binding %s: change or delete the binding first", problem, b.Name)
	}
	return nil
}

func bindingToProto(b fsm.ClaimBinding) *hizov1.Binding {
	return &hizov1.Binding{
		Name: b.Name, Issuer: b.Issuer, Workload: b.Workload, Match: claimsToProto(b.Match), Condition: b.Condition,
		Carry:         b.Carry,
		MaxTtlSeconds: b.MaxTTL / 1000, By: b.By, CreatedUnix: b.Created / 1000,
	}
}

func claimsToProto(in []fsm.Claim) []*hizov1.Claim {
	var out []*hizov1.Claim
	for _, c := range in {
		out = append(out, &hizov1.Claim{Name: c.Name, Value: c.Value})
	}
	return out
}

// ListBindings lists the bindings of a vault, or of all vaults of the caller.
func (s *Service) ListBindings(
	ctx context.Context, req *hizov1.ListBindingsRequest,
) (*hizov1.ListBindingsResponse, error) {
	return request.ListInVaults(ctx, s.gate, policy.BindingList, req.GetVault(), req.GetAfter(),
		(*fsm.Store).ClaimBindingsAfter, func(_ *gate.Result, list iter.Seq2[string, fsm.ClaimBinding]) *hizov1.ListBindingsResponse {
			items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), list, func(b fsm.ClaimBinding) *hizov1.Binding {
				one := bindingToProto(b)
				one.Condition = request.Truncate(one.Condition, 80) // GetBinding returns the full condition
				return one
			})
			return &hizov1.ListBindingsResponse{Bindings: items, Next: next}
		})
}

// GetBinding returns one binding.
func (s *Service) GetBinding(ctx context.Context, req *hizov1.GetBindingRequest) (*hizov1.Binding, error) {
	if _, err := name.Binding(req.GetName()); err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{request.OnBinding(policy.BindingGet, req.GetName())},
	}, func(res *gate.Result) (*hizov1.Binding, error) {
		b, ok := res.Store.ClaimBinding(req.GetName())
		if !ok {
			return nil, apierror.New(hizov1.ReasonNotFound)
		}
		return bindingToProto(b), nil
	})
}

// DeleteBinding deletes a binding and revokes the tokens that were issued through it.
func (s *Service) DeleteBinding(
	ctx context.Context, req *hizov1.DeleteBindingRequest,
) (*hizov1.DeleteBindingResponse, error) {
	if _, err := name.Binding(req.GetName()); err != nil {
		return nil, err
	}
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{request.OnBinding(policy.BindingDelete, req.GetName())},
		Body:     func(*gate.Attempt) (fsm.Body, error) { return &fsm.ClaimBindingDelete{Name: req.GetName()}, nil },
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.DeleteBindingResponse{}, nil
}
