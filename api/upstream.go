package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/protocol"
	"github.com/hizo/hizo/fsm"
)

// maxUpstreamOptions is the size of all options of an upstream, in bytes.
const maxUpstreamOptions = 16 << 10

// upstreamService keeps the upstreams and serves their brokers. No node ever connects to an upstream.
type upstreamService struct {
	hizov1.UnimplementedUpstreamServiceServer
	gate   *gate.Gate
	limits *Limits
	node   interface{ ConfirmLead(context.Context) error }
	ctx    context.Context // ends with the server
}

func upstreamName(vault, upstream string) (name.Upstream, error) {
	return name.ParseUpstream(vault + "/" + upstream)
}

func onUpstream(action policy.Action, n name.Upstream) gate.Subject {
	return gate.Subject{Action: action, Resource: policy.Upstream(n.Vault, n.Name), Name: n.String()}
}

// upstreamResource is a stored upstream as the policies see it.
func upstreamResource(u fsm.Upstream) policy.Resource {
	return policy.Upstream(u.Vault, u.Name).Releasing(u.Secret, u.LeaseRole)
}

func noUpstream(n name.Upstream) error {
	return apierror.NotFound("there is no upstream %s: check the spelling, or ask a SecurityEngineer for `hizo upstream put`", n)
}

// findUpstream returns an upstream, and false if there is none. The decision then depends on the upstream.
func findUpstream(r *gate.Round, n name.Upstream) (fsm.Upstream, bool, error) {
	object := fsm.ObjUpstream(n.Vault, n.Name)
	r.DependOn(object)
	u, ok := r.Store.Upstream(n.Vault, n.Name)
	u.Vault, u.Name = n.Vault, n.Name // somebody may have copied another upstream to this place
	if !ok {
		return u, false, nil
	}
	return u, true, r.VerifyMAC(u, u.MAC, object)
}

// PutUpstream creates or replaces an upstream.
func (s *upstreamService) PutUpstream(ctx context.Context, req *hizov1.PutUpstreamRequest) (*hizov1.Upstream, error) {
	n, err := upstreamName(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	u, err := upstreamOf(req)
	if err != nil {
		return nil, err
	}
	call := &gate.Call{Subjects: []gate.Subject{onUpstream(policy.UpstreamPut, n)}, Mutation: req}
	call.Body = func(r *gate.Round) (fsm.Body, error) {
		if err := mayUseCredentials(r, u); err != nil {
			return nil, err
		}
		if err := checkUpstream(r, u); err != nil {
			return nil, err
		}
		o := req.GetOptions() // on record only after they were checked: they could hold a pasted value
		server := cmp.Or(o["url"], strings.TrimSuffix(o["host"]+":"+o["port"], ":"))
		call.Detail = fmt.Sprintf("%s %s with %s", u.Kind, shorten(server, 300), strings.TrimSpace(req.GetSecret()+" "+req.GetLeaseRole()))
		next := u
		next.By = r.Caller.Name
		next.MAC, err = r.MAC(next)
		return &next, err
	}
	answer, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	return shownUpstream(answer.Store, n)
}

// upstreamOf reads the upstream that a request describes.
func upstreamOf(req *hizov1.PutUpstreamRequest) (fsm.Upstream, error) {
	u := fsm.Upstream{
		Vault: req.GetVault(), Name: req.GetName(), Kind: req.GetKind(), Options: fsm.NewTargetOptions(req.GetOptions()), RecordEach: req.GetRecordEach(),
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
	size := 0
	for _, o := range u.Options {
		size += len(o.Name) + len(o.Value)
	}
	switch u.Secret, u.LeaseRole = secret.Path, role.Role; {
	case err != nil:
		return u, err
	case u.Secret == "" && u.LeaseRole == "":
		return u, apierror.Invalid("secret", "an upstream needs a credential: name a secret or a lease role")
	case cmp.Or(secret.Vault, u.Vault) != u.Vault || cmp.Or(role.Vault, u.Vault) != u.Vault: // so policies about a vault cover its values
		return u, apierror.Invalid("secret", "an upstream is in the same vault as its secret and its lease role: put it there")
	case len(u.Options) > fsm.MaxUpstreamOptions || size > maxUpstreamOptions:
		return u, apierror.Invalid("options", "an upstream has at most %d options of %d bytes together", fsm.MaxUpstreamOptions, maxUpstreamOptions)
	}
	return u, nil
}

// mayUseCredentials denies a person who chooses or tries an upstream, unless the person may reveal the secrets behind it.
func mayUseCredentials(r *gate.Round, u fsm.Upstream) error {
	if u.Secret != "" {
		if err := mayAdminister(r, "", u.Vault+"/"+u.Secret); err != nil {
			return err
		}
	}
	if u.LeaseRole == "" {
		return nil
	}
	r.DependOn(fsm.ObjLeaseRole(u.Vault, u.LeaseRole))
	role, ok := r.Store.LeaseRole(u.Vault, u.LeaseRole)
	if !ok {
		return apierror.NotFound("there is no lease role %s/%s: make it with `hizo lease role put`", u.Vault, u.LeaseRole)
	}
	if role.Target != u.Kind {
		return apierror.Invalid("lease_role", "the lease role %s/%s makes users of %s: take an upstream of that kind", u.Vault, u.LeaseRole, role.Target)
	}
	return mayAdminister(r, role.Target, role.AdminVault+"/"+role.AdminPath)
}

// checkUpstream refuses an upstream that no broker could use.
func checkUpstream(r *gate.Round, u fsm.Upstream) error {
	if _, err := protocol.New(u.Kind, u.Options.Map()); err != nil {
		return apierror.Invalid("options", "%v", err)
	}
	if u.Secret == "" {
		return nil
	}
	current, err := r.Draft(fsm.Ref{Vault: u.Vault, Path: u.Secret})
	if err != nil {
		return apierror.About(err, u.Vault+"/"+u.Secret)
	}
	defer current.Wipe()
	used := usedFields(u)
	if !slices.ContainsFunc(current.Fields(), func(field string) bool { return slices.Contains(used, field) }) {
		return apierror.Invalid("secret", "%s/%s has none of the fields that this upstream logs in with: store one of %s", u.Vault, u.Secret, strings.Join(used, ", "))
	}
	return nil
}

// usedFields names the fields of an upstream's secret that a broker gets. There are none if this build can't read the options.
func usedFields(u fsm.Upstream) []string {
	p, err := protocol.New(u.Kind, u.Options.Map())
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(p.Fields()), func(field string) bool {
		return u.LeaseRole != "" && (field == name.LeaseUsername || field == name.LeasePassword)
	})
}

func shownUpstream(store *fsm.Store, n name.Upstream) (*hizov1.Upstream, error) {
	u, ok := store.Upstream(n.Vault, n.Name)
	if !ok {
		return nil, noUpstream(n)
	}
	return upstreamOut(u), nil
}

func upstreamOut(u fsm.Upstream) *hizov1.Upstream {
	out := &hizov1.Upstream{Vault: u.Vault, Name: u.Name, Kind: u.Kind, Options: u.Options.Map(), RecordEach: u.RecordEach, By: u.By, Revision: u.Changed}
	if u.Secret != "" {
		out.Secret = u.Vault + "/" + u.Secret
	}
	if u.LeaseRole != "" {
		out.LeaseRole = u.Vault + "/" + u.LeaseRole
	}
	return out
}

// ListUpstreams lists the upstreams of a vault.
func (s *upstreamService) ListUpstreams(ctx context.Context, req *hizov1.ListUpstreamsRequest) (*hizov1.ListUpstreamsResponse, error) {
	if _, err := name.Vault(req.GetVault()); err != nil {
		return nil, err
	}
	t := gate.OnSystem(policy.UpstreamList)
	t.Name = req.GetVault()
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}}, func(a *gate.Answer) (*hizov1.ListUpstreamsResponse, error) {
		if _, ok := a.Store.Vault(req.GetVault()); !ok {
			return nil, apierror.New(hizov1.ReasonNotFound)
		}
		items, next := fillPage(s.limits.room(s.limits.ListPage), a.Store.UpstreamsAfter(req.GetVault(), req.GetAfter()), upstreamOut)
		return &hizov1.ListUpstreamsResponse{Upstreams: items, Next: next}, nil
	})
}

// ShowUpstream shows one upstream.
func (s *upstreamService) ShowUpstream(ctx context.Context, req *hizov1.UpstreamRequest) (*hizov1.Upstream, error) {
	n, err := upstreamName(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	call := &gate.Call{Subjects: []gate.Subject{onUpstream(policy.UpstreamList, n)}}
	return gate.Read(ctx, s.gate, call, func(a *gate.Answer) (*hizov1.Upstream, error) { return shownUpstream(a.Store, n) })
}

// DeleteUpstream removes an upstream. Its brokers learn that from AwaitUpstream.
func (s *upstreamService) DeleteUpstream(ctx context.Context, req *hizov1.UpstreamRequest) (*hizov1.DeleteUpstreamResponse, error) {
	n, err := upstreamName(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	if _, err := s.gate.Do(ctx, &gate.Call{
		Subjects: []gate.Subject{onUpstream(policy.UpstreamDelete, n)}, Mutation: req,
		Body: func(*gate.Round) (fsm.Body, error) { return &fsm.UpstreamDelete{Vault: n.Vault, Name: n.Name}, nil },
	}); err != nil {
		return nil, err
	}
	return &hizov1.DeleteUpstreamResponse{}, nil
}
