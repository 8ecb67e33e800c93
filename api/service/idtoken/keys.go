package idtoken

import (
	"context"
	"fmt"
	"net/url"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/idtoken"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

func onIDProvider(action policy.Action, detail string) []gate.Subject {
	return []gate.Subject{{Action: action, Resource: policy.System(), Name: fsm.ObjIDProvider, Detail: detail}}
}

func loadProvider(res *gate.Result) (*hizov1.IDProvider, error) {
	p, err := grant.LoadIDProvider(res.View)
	if err != nil {
		return nil, err
	}
	discovery, jwks, err := idtoken.Documents(p)
	out := &hizov1.IDProvider{Url: p.URL, Publisher: p.Publisher, Discovery: string(discovery), Jwks: string(jwks)}
	for i, k := range p.Keys {
		out.Keys = append(out.Keys, &hizov1.IDProvider_Key{
			Id: k.ID, State: idtoken.Keys(p.Keys).State(i, res.Now), SignsFromUnix: k.SignsFrom / 1000,
		})
	}
	return out, err
}

// updateProvider replaces the ID token provider with an edited copy. If no provider exists and the
// `create` argument is true, the edit function receives an empty provider.
func (s *Service) updateProvider(
	ctx context.Context, c *gate.Call, create bool, edit func(*gate.Attempt, *fsm.IDProvider) error,
) (*hizov1.IDProvider, error) {
	c.Body = func(a *gate.Attempt) (fsm.Body, error) {
		a.DependOn(fsm.ObjIDProvider)
		p, err := grant.LoadIDProvider(a.View)
		if err != nil {
			if !create || apierror.From(err).Reason != hizov1.ReasonNotFound {
				return nil, err
			}
		}
		if err := edit(a, &p); err != nil {
			return nil, err
		}
		p.MAC, err = a.MAC(p)
		return &p, err
	}
	res, err := s.gate.Do(ctx, c)
	if err != nil {
		return nil, err
	}
	return loadProvider(res)
}

func addIDKey(a *gate.Attempt, p *fsm.IDProvider) error {
	k, err := idtoken.NewKey(a.Keys, a.Cluster.AuditGeneration)
	p.Keys = append(p.Keys, k)
	return err
}

// PutIDProvider creates the ID token provider, or changes its publisher (the principal that
// publishes its public keys).
func (s *Service) PutIDProvider(ctx context.Context, req *hizov1.PutIDProviderRequest) (*hizov1.IDProvider, error) {
	iss := req.GetUrl()
	u, err := url.Parse(iss)
	if err != nil || len(iss) > issuer.MaxURL || u.Hostname() == "" ||
		iss != "https://"+u.Host+strings.TrimRight(u.EscapedPath(), "/") {
		return nil, apierror.Invalid("url",
			"write the URL as https://HOST or https://HOST/PATH, without a slash at the end")
	}
	detail, publisher, vault := iss, "", ""
	if req.GetPublisher() != "" {
		w, err := request.ParseWorkload(strings.TrimPrefix(req.GetPublisher(), "workload/"))
		if err != nil {
			return nil, err
		}
		publisher, vault = w.String(), w.Vault()
		detail += ", published by " + publisher
	}
	return s.updateProvider(ctx, &gate.Call{
		Mutation: req, Subjects: onIDProvider(policy.IssuerPut, detail),
	}, true, func(a *gate.Attempt, p *fsm.IDProvider) error {
		// The publisher must not be in a vault that is delegated to a team. The team could log in
		// as the publisher and activate a signing key that no verifier knows.
		if _, delegated, err := a.FindDelegation(vault); err != nil {
			return err
		} else if delegated {
			return apierror.Invalid("publisher", "vault %s is delegated: name a workload of a vault that is not", vault)
		}
		switch p.Publisher = publisher; p.URL {
		case iss:
			return nil
		case "":
			p.URL = iss
			return addIDKey(a, p)
		}
		return apierror.Newf(hizov1.ReasonExists,
			"verifiers know this cluster as %s: to begin again with another URL, run `hizo auth id-token delete`",
			p.URL)
	})
}

// GetIDProvider describes the ID token provider and its keys. The publisher is hidden from callers
// whose roles apply only to some vaults, because the publisher belongs to another vault.
func (s *Service) GetIDProvider(ctx context.Context, _ *hizov1.GetIDProviderRequest) (*hizov1.IDProvider, error) {
	call := &gate.Call{Subjects: onIDProvider(policy.IssuerGet, "")}
	call.Subjects[0].Resource = policy.AnyVault()
	return gate.Read(ctx, s.gate, call, func(res *gate.Result) (*hizov1.IDProvider, error) {
		out, err := loadProvider(res)
		if err != nil {
			return nil, err
		}
		vaults, err := res.Vaults(policy.IssuerGet, "")
		if !vaults.Has("") {
			out.Publisher = ""
		}
		return out, err
	})
}

// DeleteIDProvider disables ID tokens.
func (s *Service) DeleteIDProvider(
	ctx context.Context, req *hizov1.DeleteIDProviderRequest,
) (*hizov1.DeleteIDProviderResponse, error) {
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: onIDProvider(policy.IssuerDelete, ""), Object: "ID token provider",
		Body: func(*gate.Attempt) (fsm.Body, error) { return &fsm.IDProviderDelete{}, nil },
	})
	return &hizov1.DeleteIDProviderResponse{}, err
}

// RotateIDKey generates the next signing key. The new key replaces any pending key that has not
// been used for signing yet.
func (s *Service) RotateIDKey(ctx context.Context, req *hizov1.RotateIDKeyRequest) (*hizov1.IDProvider, error) {
	detail := "a new key"
	if req.GetNow() {
		detail += ", and all others are dropped"
	}
	return s.updateProvider(ctx, &gate.Call{
		Mutation: req, Subjects: onIDProvider(policy.IssuerPut, detail),
	}, false, func(a *gate.Attempt, p *fsm.IDProvider) error {
		if p.Keys = p.Keys[:idtoken.Keys(p.Keys).Signing(a.Now)+1]; req.GetNow() {
			p.Keys = nil
		}
		return addIDKey(a, p)
	})
}

// PublishIDKeys records which public keys were published, so that key rotation can proceed. The
// call needs its own permission, because a false report would activate a signing key that verifiers
// do not know.
func (s *Service) PublishIDKeys(ctx context.Context, req *hizov1.PublishIDKeysRequest) (*hizov1.IDProvider, error) {
	call := &gate.Call{Mutation: req, Prepare: func(a *gate.Attempt) error {
		a.DependOn(fsm.ObjIDProvider)
		// Do not return the error here. updateProvider reports it later, after the caller has been
		// authorized.
		p, err := grant.LoadIDProvider(a.View)
		a.Subjects = onIDProvider(policy.IDTokenPublish, fmt.Sprintf("keys written: %d", len(req.GetWritten())))
		a.Subjects[0].Granted = err == nil && p.Publisher == a.Caller.Name
		return nil
	}}
	return s.updateProvider(ctx, call, false, func(a *gate.Attempt, p *fsm.IDProvider) error {
		keys := idtoken.Keys(p.Keys).Needed(a.Now)
		keys.Published(req.GetWritten(), a.Now)
		if p.Keys = keys; keys.Due(a.Now) {
			return addIDKey(a, p)
		}
		return nil
	})
}
