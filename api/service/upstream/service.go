// Package upstream implements UpstreamService. An upstream is a server, such as a database, that
// jobs reach through a credential proxy called a broker. The service manages upstreams, and gives
// their credentials to brokers (broker.go). A cluster node never connects to an upstream itself.
package upstream

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/proxy"
	"github.com/hizo/hizo/fsm"
)

// maxUpstreamOptions is the maximum total size of an upstream's options, in bytes.
const maxUpstreamOptions = 16 << 10

// Node is the part of *cluster.Node that the service uses.
type Node interface{ VerifyLeader(context.Context) error }

// Config holds the dependencies of a Service.
type Config struct {
	Gate    *gate.Gate
	Limits  *request.Limits
	Context context.Context // canceled when the server shuts down
	Node    Node
}

// Service implements hizov1.UpstreamServiceServer.
type Service struct {
	hizov1.UnimplementedUpstreamServiceServer
	gate   *gate.Gate
	limits *request.Limits
	node   Node
	ctx    context.Context // canceled when the server shuts down
}

// New returns the service.
func New(c Config) *Service {
	return &Service{
		gate:   c.Gate,
		limits: c.Limits,
		ctx:    c.Context,
		node:   c.Node,
	}
}

// PutUpstream creates or replaces an upstream.
func (s *Service) PutUpstream(ctx context.Context, req *hizov1.PutUpstreamRequest) (*hizov1.Upstream, error) {
	n, err := request.ParseUpstream(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	u, err := parseUpstream(req)
	if err != nil {
		return nil, err
	}
	call := &gate.Call{Subjects: []gate.Subject{request.OnUpstream(policy.UpstreamPut, n)}, Mutation: req}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		if err := grant.CheckUpstreamCredentials(a, u); err != nil {
			return nil, err
		}
		if err := checkUpstream(a, u); err != nil {
			return nil, err
		}
		o := req.GetOptions() // the options were validated above, so they are safe to write to the audit log
		server := cmp.Or(o["url"], strings.TrimSuffix(o["host"]+":"+o["port"], ":"))
		call.Detail = fmt.Sprintf("%s %s with %s", u.Kind, request.Truncate(server, 300),
			strings.TrimSpace(req.GetSecret()+" "+req.GetLeaseRole()))
		next := u
		next.By = a.Caller.Name
		next.MAC, err = a.MAC(next)
		return &next, err
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	return loadUpstream(res.Store, n)
}

// parseUpstream validates a request and converts it to an upstream.
func parseUpstream(req *hizov1.PutUpstreamRequest) (fsm.Upstream, error) {
	u := fsm.Upstream{
		Vault: req.GetVault(), Name: req.GetName(), Kind: req.GetKind(),
		Options: fsm.NewTargetOptions(req.GetOptions()), RecordEach: req.GetRecordEach(),
	}
	var secret name.Resource
	var role name.LeaseRole
	var err error
	if req.GetSecret() != "" {
		secret, err = name.ParseResource(req.GetSecret())
	}
	if req.GetLeaseRole() != "" && err == nil {
		role, err = name.ParseLeaseRole(req.GetLeaseRole())
	}
	switch u.Secret, u.LeaseRole = secret.Path, role.Role; {
	case err != nil:
		return u, err
	case u.Secret == "" && u.LeaseRole == "":
		return u, apierror.Invalid("secret", "an upstream needs a credential: name a secret or a lease role")
	// The secret and the lease role must be in the upstream's vault, so that a vault's policies
	// govern every use of its secrets.
	case cmp.Or(secret.Vault, u.Vault) != u.Vault || cmp.Or(role.Vault, u.Vault) != u.Vault:
		return u, apierror.Invalid("secret",
			"an upstream is in the same vault as its secret and its lease role: put it there")
	case len(u.Options) > fsm.MaxUpstreamOptions || u.Options.Size() > maxUpstreamOptions:
		return u, apierror.Invalid("options", "an upstream has at most %d options of %d bytes together",
			fsm.MaxUpstreamOptions, maxUpstreamOptions)
	}
	return u, nil
}

// checkUpstream rejects an upstream that no broker could use.
func checkUpstream(a *gate.Attempt, u fsm.Upstream) error {
	if _, err := proxy.New(u.Kind, u.Options.Map()); err != nil {
		return apierror.Invalid("options", "%v", err)
	}
	if u.Secret == "" {
		return nil
	}
	current, err := a.OpenDraft(fsm.Ref{Vault: u.Vault, Path: u.Secret})
	if err != nil {
		return apierror.WithObject(err, "current version of secret "+u.Vault+"/"+u.Secret)
	}
	defer current.Wipe()
	used := grant.UsedFields(u)
	if !slices.ContainsFunc(current.Fields(), func(field string) bool { return slices.Contains(used, field) }) {
		return apierror.Invalid("secret",
			"%s/%s has none of the fields that this upstream logs in with: store one of %s", u.Vault, u.Secret,
			strings.Join(used, ", "))
	}
	return nil
}

func loadUpstream(store *fsm.Store, n name.Upstream) (*hizov1.Upstream, error) {
	u, ok := store.Upstream(n.Vault, n.Name)
	if !ok {
		return nil, request.UpstreamNotFound(n)
	}
	return upstreamToProto(u), nil
}

func upstreamToProto(u fsm.Upstream) *hizov1.Upstream {
	out := &hizov1.Upstream{
		Vault: u.Vault, Name: u.Name, Kind: u.Kind, Options: u.Options.Map(), RecordEach: u.RecordEach, By: u.By,
		Revision: u.Changed,
	}
	if u.Secret != "" {
		out.Secret = u.Vault + "/" + u.Secret
	}
	if u.LeaseRole != "" {
		out.LeaseRole = u.Vault + "/" + u.LeaseRole
	}
	return out
}

// ListUpstreams lists the upstreams of a vault.
func (s *Service) ListUpstreams(
	ctx context.Context, req *hizov1.ListUpstreamsRequest,
) (*hizov1.ListUpstreamsResponse, error) {
	if _, err := name.Vault(req.GetVault()); err != nil {
		return nil, err
	}
	t := gate.OnVault(policy.UpstreamList, req.GetVault())
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}},
		func(res *gate.Result) (*hizov1.ListUpstreamsResponse, error) {
			if _, ok := res.Store.Vault(req.GetVault()); !ok {
				return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), "vault "+req.GetVault())
			}
			items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage),
				res.Store.UpstreamsAfter(req.GetVault(), req.GetAfter()), upstreamToProto)
			return &hizov1.ListUpstreamsResponse{Upstreams: items, Next: next}, nil
		})
}

// GetUpstream returns one upstream.
func (s *Service) GetUpstream(ctx context.Context, req *hizov1.UpstreamRequest) (*hizov1.Upstream, error) {
	n, err := request.ParseUpstream(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	call := &gate.Call{Subjects: []gate.Subject{request.OnUpstream(policy.UpstreamList, n)}}
	return gate.Read(ctx, s.gate, call, func(res *gate.Result) (*hizov1.Upstream, error) {
		return loadUpstream(res.Store, n)
	})
}

// DeleteUpstream removes an upstream. Brokers that use the upstream are notified through
// AwaitUpstream.
func (s *Service) DeleteUpstream(
	ctx context.Context, req *hizov1.UpstreamRequest,
) (*hizov1.DeleteUpstreamResponse, error) {
	n, err := request.ParseUpstream(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	if _, err := s.gate.Do(ctx, &gate.Call{
		Subjects: []gate.Subject{request.OnUpstream(policy.UpstreamDelete, n)}, Mutation: req,
		Body: func(*gate.Attempt) (fsm.Body, error) { return &fsm.UpstreamDelete{Vault: n.Vault, Name: n.Name}, nil },
	}); err != nil {
		return nil, err
	}
	return &hizov1.DeleteUpstreamResponse{}, nil
}
