// Package policy implements PolicyService, which stores and validates Cedar policies, explains
// decisions, and reports who has access to a resource. api/policy evaluates the policies.
package policy

import (
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/fsm"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate   *gate.Gate
	Limits *request.Limits
}

// Service implements hizov1.PolicyServiceServer.
type Service struct {
	hizov1.UnimplementedPolicyServiceServer
	gate   *gate.Gate
	limits *request.Limits
}

// New returns the service.
func New(c Config) *Service {
	return &Service{gate: c.Gate, limits: c.Limits}
}

// checkPolicyName validates the name of a custom policy.
func checkPolicyName(n string) error {
	if strings.HasPrefix(n, policy.ShippedPrefix) {
		return &apierror.Error{Reason: hizov1.ReasonInvalid,
			Message: "shipped policies are part of the server and can't be changed: put a policy of another name",
			Info:    map[string]string{hizov1.InfoField: "name"}}
	}
	_, err := name.Policy(n)
	return err
}

// PutPolicy stores a policy if it is valid. The response warns about statements that will not work
// as their text suggests.
func (s *Service) PutPolicy(ctx context.Context, req *hizov1.PutPolicyRequest) (*hizov1.Policy, error) {
	if err := checkPolicyName(req.GetName()); err != nil {
		return nil, err
	}
	if len(req.GetText()) > policy.MaxText {
		return nil, apierror.Invalid("text", "a policy has at most %d bytes: split it", policy.MaxText)
	}
	// Parse the policy only for authorized callers, and only once per request.
	valid := sync.OnceValue(func() error { return policy.Validate(req.GetName(), req.GetText()) })
	var warned []string
	call := &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{request.OnPolicy(policy.PolicyPut, req.GetName())},
	}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		if err := valid(); err != nil {
			return nil, err
		}
		// If another policy changes concurrently, the call is retried and this check runs again.
		if len(policiesExcept(a.Store, req.GetName())) >= policy.MaxPolicies {
			return nil, policy.ErrTooMany
		}
		p := fsm.Policy{Name: req.GetName(), Text: req.GetText(), By: a.Caller.Name, Created: a.Now}
		var err error
		if warned, err = warnings(a.Query(), policy.Source{Name: p.Name, Text: p.Text}); err != nil {
			return nil, err
		}
		call.Detail = fmt.Sprintf("%q", request.Summarize(p.Text))
		p.MAC, err = a.MAC(p)
		return &fsm.PolicyPut{Policy: p}, err
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	return &hizov1.Policy{
		Name: req.GetName(), Text: req.GetText(), By: res.Caller.Name, CreatedUnix: res.Time / 1000,
		Warnings: s.limits.TruncateLines(warned),
	}, nil
}

// policiesAfter yields the policies that follow the given cursor. The cursors of shipped (built-in)
// policies start with a space, so that they sort first.
func policiesAfter(store *fsm.Store, after string) iter.Seq2[string, *hizov1.Policy] {
	return func(yield func(string, *hizov1.Policy) bool) {
		for cursor, p := range request.SortedAfter(policy.Shipped(), after, func(p policy.Source) string {
			return " " + p.Name
		}) {
			if !yield(cursor, &hizov1.Policy{Name: p.Name, Text: p.Text, Shipped: true}) {
				return
			}
		}
		for cursor, p := range store.PoliciesAfter(after) {
			if !yield(cursor, policyToProto(p)) {
				return
			}
		}
	}
}

// ListPolicies lists the shipped (built-in) policies, followed by the custom policies in name
// order.
func (s *Service) ListPolicies(
	ctx context.Context, req *hizov1.ListPoliciesRequest,
) (*hizov1.ListPoliciesResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.PolicyList)},
	}, func(res *gate.Result) (*hizov1.ListPoliciesResponse, error) {
		items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), policiesAfter(res.Store, req.GetAfter()),
			request.AsIs)
		return &hizov1.ListPoliciesResponse{Policies: items, Next: next}, nil
	})
}

func policyToProto(p fsm.Policy) *hizov1.Policy {
	return &hizov1.Policy{Name: p.Name, Text: p.Text, By: p.By, CreatedUnix: p.Created / 1000}
}

// GetPolicy returns one policy.
func (s *Service) GetPolicy(ctx context.Context, req *hizov1.GetPolicyRequest) (*hizov1.Policy, error) {
	n := req.GetName()
	shipped := slices.IndexFunc(policy.Shipped(), func(p policy.Source) bool { return p.Name == n })
	if shipped < 0 {
		if err := checkPolicyName(n); err != nil {
			return nil, err
		}
	}
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{request.OnPolicy(policy.PolicyGet, n)},
	}, func(res *gate.Result) (*hizov1.Policy, error) {
		if shipped >= 0 {
			return &hizov1.Policy{Name: n, Text: policy.Shipped()[shipped].Text, Shipped: true}, nil
		}
		p, ok := res.Store.Policy(n)
		if !ok {
			return nil, apierror.New(hizov1.ReasonNotFound)
		}
		return policyToProto(p), nil
	})
}

// DeletePolicy removes a policy.
func (s *Service) DeletePolicy(
	ctx context.Context, req *hizov1.DeletePolicyRequest,
) (*hizov1.DeletePolicyResponse, error) {
	if err := checkPolicyName(req.GetName()); err != nil {
		return nil, err
	}
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{request.OnPolicy(policy.PolicyDelete, req.GetName())},
		Body:     func(*gate.Attempt) (fsm.Body, error) { return &fsm.PolicyDelete{Name: req.GetName()}, nil },
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.DeletePolicyResponse{}, nil
}

// Explain reports which policies would allow or deny a request if it were made now. For a denied
// request, it also reports what is missing.
func (s *Service) Explain(ctx context.Context, req *hizov1.ExplainRequest) (*hizov1.ExplainResponse, error) {
	p, err := name.ParsePrincipal(req.GetPrincipal())
	if err != nil {
		return nil, err
	}
	asked, err := parseSubject(policy.Action(req.GetAction()), req.GetResource())
	if err != nil {
		return nil, err
	}
	t := gate.OnIdentity(policy.PolicyExplain, p)
	t.Detail = req.GetAction() + " " + req.GetResource()
	prepare := func(a *gate.Attempt) error {
		a.Subjects = []gate.Subject{t}
		// Users do not belong to a vault. So a team may ask whether any user can access the team's
		// vault, and the request is authorized against that vault. If the request names a pipeline,
		// that pipeline must be in the same vault. Otherwise the response would reveal another
		// vault's pipeline.
		vault := asked.Resource.Vault()
		if p.Kind == name.KindUser && p != a.Caller.Principal && vault != "" && asked.Action.HasVaultScope() &&
			(req.GetPipeline() == "" || name.VaultOf(req.GetPipeline()) == vault) {
			a.Subjects[0].Resource = policy.Vault(vault)
		}
		return nil
	}
	var e gate.Explanation
	var looks bool // whether this call decrypts the secret to check that the requested field exists
	res, err := s.gate.Do(ctx,
		&gate.Call{Prepare: prepare, Body: func(a *gate.Attempt) (_ fsm.Body, err error) {
			if n, err := name.ParseUpstream(asked.Name); err == nil && asked.Action == policy.Connect {
				u, _, err := grant.FindUpstream(a, n)
				if err != nil {
					return nil, err
				}
				asked.Resource = grant.UpstreamResource(u)
			}
			e, err = a.Explain(p, req.GetPipeline(), asked)
			if looks = err == nil && e.Allowed && asked.Ref != nil; !looks {
				return nil, err
			}
			return &fsm.ReadVersions{Refs: []fsm.Ref{grant.Reference{Reference: *asked.Ref}.StoredRef()}}, nil
		}})
	if looks && err == nil {
		err = checkFieldExists(res, *asked.Ref)
	}
	if err != nil {
		absent := []string{hizov1.ReasonNotFound, hizov1.ReasonDeleted, hizov1.ReasonDestroyed}
		if !looks || !slices.Contains(absent, apierror.From(err).Reason) {
			return nil, err
		}
		e.Allowed = false
		e.Missing = []string{
			fmt.Sprintf("the policies allow it, but %s does not exist or is deleted: check its spelling, or ask a SecurityEngineer to store it", asked.Ref),
		}
	}
	return &hizov1.ExplainResponse{
		Allowed: e.Allowed, Policies: s.limits.TruncateLines(e.Policies), Errors: s.limits.TruncateLines(e.Errors),
		Missing: s.limits.TruncateLines(e.Missing),
		Only:    s.limits.TruncateLines(e.Only),
	}, nil
}

// checkFieldExists decrypts the secret version that the call has read, and returns an error if that
// version has no field ref.Field.
func checkFieldExists(res *gate.Result, ref name.Reference) error {
	data, err := res.Released(1)
	if err != nil {
		return err
	}
	value, err := res.Decrypt(data[0])
	if err != nil {
		return err
	}
	defer envelope.WipeValue(value)
	if _, ok := value[ref.Field]; !ok && ref.Field != name.AllFields {
		return request.FieldNotFound(ref.Resource.String(), ref.Field)
	}
	return nil
}

// parseSubject parses the target of an Explain request: a resource, a field (VAULT/PATH#FIELD), or
// a reference.
func parseSubject(action policy.Action, text string) (t gate.Subject, err error) {
	t = gate.Subject{Action: action, Name: text}
	switch field := strings.Contains(text, "#"); {
	case name.IsConnectReference(text) || field && action == policy.Connect:
		ref, err := name.ParseConnectReference(name.ConnectScheme + strings.TrimPrefix(text, name.ConnectScheme))
		if err != nil {
			return t, err
		}
		if t.Name = ref.Upstream.String(); action == policy.Inject {
			t.Action = policy.Connect // using an upstream requires policy.Connect instead
		}
	case name.IsLeaseReference(text) || field && action == policy.Lease:
		ref, err := name.ParseLeaseReference(name.LeaseScheme + strings.TrimPrefix(text, name.LeaseScheme))
		if err != nil {
			return t, err
		}
		if t.Name = ref.LeaseRole.String(); action == policy.Inject {
			t.Action = policy.Lease // using a lease role requires policy.Lease instead
		}
	case name.IsReference(text) || field:
		ref, err := name.ParseGrant(name.Scheme + strings.TrimPrefix(text, name.Scheme))
		if err != nil {
			return t, err
		}
		if ref.Version > math.MaxUint32 {
			return t, apierror.Invalid("resource", "%s: version not found", ref)
		}
		if t.Name = ref.Resource.String(); action == policy.Inject {
			t.Ref = &ref
		}
	}
	if action == policy.Watch || action == policy.Consume {
		_, notPrincipal := name.ParsePrincipal(text)
		if r, err := name.ParseResource(t.Name); err == nil && notPrincipal != nil {
			t.Resource, t.Fallback = policy.Secret(r.Vault, r.Path), policy.Inject
			return t, nil
		}
	}
	t.Resource, err = parseResource(t.Action, t.Name)
	return t, err
}

// parseResource parses the resource of an Explain request, such as "VAULT/PATH", "VAULT",
// "user/NAME", or "" for the cluster. The action determines the expected form.
func parseResource(action policy.Action, text string) (policy.Resource, error) {
	if !policy.IsAction(action) {
		return policy.Resource{}, apierror.Invalid("action", "unknown action: see docs/concepts/access-control.md")
	}
	if len(text) > name.MaxVault+1+name.MaxPath {
		return policy.Resource{}, apierror.Invalid("resource", "no resource has so long a name")
	}
	if text == "" {
		return policy.System(), nil
	}
	switch action {
	case policy.List, policy.VaultCreate, policy.VaultDelete, policy.VaultRotateKey, policy.VaultDelegate,
		policy.VaultMaxAge, policy.ShareAdd, policy.ShareRemove, policy.ShareList:
		_, err := name.Vault(text)
		return policy.Vault(text), err
	case policy.Reveal, policy.Inject, policy.Put, policy.Versions, policy.Delete, policy.Undelete, policy.Destroy:
		r, err := name.ParseResource(text)
		return policy.Secret(r.Vault, r.Path), err
	case policy.Open, policy.PipelineCreate, policy.PipelineShow, policy.PipelineGrant, policy.PipelineSet,
		policy.PipelineDelete,
		policy.PipelineKey, policy.PipelineRotateKey, policy.PipelineRevokeEncrypted, policy.PipelineReencrypt:
		p, err := name.ParsePipeline(text)
		return policy.Pipeline(p.Vault, p.Name), err
	case policy.Lease, policy.LeaseRolePut, policy.LeaseRoleList, policy.LeaseRoleDelete:
		r, err := name.ParseLeaseRole(text)
		return policy.LeaseRole(r.Vault, r.Role), err
	case policy.Connect, policy.UpstreamPut, policy.UpstreamCheck, policy.UpstreamList, policy.UpstreamDelete:
		u, err := name.ParseUpstream(text)
		return policy.Upstream(u.Vault, u.Name), err
	case policy.RoleGrant, policy.RoleRevoke:
		if !policy.IsRole(text) {
			return policy.Resource{}, apierror.Invalid("resource", "unknown role; the roles are %s",
				strings.Join(policy.Roles(), ", "))
		}
		return policy.Role(text, ""), nil
	}
	p, err := name.ParsePrincipal(text)
	if err != nil {
		return policy.Resource{}, apierror.Invalid("resource",
			"%s is about a user, a workload or a node (user/NAME), or about the cluster: then leave the resource out",
			action)
	}
	return policy.Identity(p), nil
}
