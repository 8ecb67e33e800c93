package api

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
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

func onIDProvider(action policy.Action, detail string) []gate.Subject {
	return []gate.Subject{{Action: action, Resource: policy.System(), Name: fsm.ObjIDProvider, Detail: detail}}
}

// idProvider returns the provider if its MAC fits. So a key that somebody has written to a node's disk is never published.
func idProvider(v gate.View) (fsm.IDProvider, error) {
	p, ok := v.Store.IDProvider()
	if !ok {
		return p, apierror.NotFound("ID tokens are off: a SecurityEngineer sets them up with `hizo auth id-token setup`")
	}
	return p, v.VerifyMAC(p, p.MAC, fsm.ObjIDProvider)
}

// signingKey returns the provider's URL and the key that signs now. The decision then depends on the provider.
func signingKey(r *gate.Round) (string, fsm.IDKey, error) {
	r.DependOn(fsm.ObjIDProvider)
	p, err := idProvider(r.View)
	if err != nil {
		return "", fsm.IDKey{}, err
	}
	i := idtoken.Keys(p.Keys).Signing(r.Now)
	if i < 0 {
		return "", fsm.IDKey{}, apierror.NotFound("no key for ID tokens is published yet: ask a SecurityEngineer for `hizo auth id-token publish DIR`")
	}
	return p.URL, p.Keys[i], nil
}

func idProviderNow(a *gate.Answer) (*hizov1.IDProvider, error) {
	p, err := idProvider(a.View)
	if err != nil {
		return nil, err
	}
	discovery, jwks, err := idtoken.Documents(p)
	out := &hizov1.IDProvider{Url: p.URL, Publisher: p.Publisher, Discovery: string(discovery), Jwks: string(jwks)}
	for i, k := range p.Keys {
		out.Keys = append(out.Keys, &hizov1.IDProvider_Key{Id: k.ID, State: idtoken.Keys(p.Keys).State(i, a.Now), SignsFromUnix: k.SignsFrom / 1000})
	}
	return out, err
}

// change replaces the provider by an edited copy. With create, edit gets an empty provider if there is none.
func (s *idtokenService) change(ctx context.Context, c *gate.Call, create bool, edit func(*gate.Round, *fsm.IDProvider) error) (*hizov1.IDProvider, error) {
	c.Body = func(r *gate.Round) (fsm.Body, error) {
		r.DependOn(fsm.ObjIDProvider)
		p, err := idProvider(r.View)
		if err != nil {
			if !create || apierror.From(err).Reason != hizov1.ReasonNotFound {
				return nil, err
			}
		}
		if err := edit(r, &p); err != nil {
			return nil, err
		}
		p.MAC, err = r.MAC(p)
		return &p, err
	}
	answer, err := s.gate.Do(ctx, c)
	if err != nil {
		return nil, err
	}
	return idProviderNow(answer)
}

func addIDKey(r *gate.Round, p *fsm.IDProvider) error {
	k, err := idtoken.NewKey(r.Keys, r.Cluster.AuditGeneration)
	p.Keys = append(p.Keys, k)
	return err
}

// PutIDProvider sets the provider up, or changes its publisher.
func (s *idtokenService) PutIDProvider(ctx context.Context, req *hizov1.PutIDProviderRequest) (*hizov1.IDProvider, error) {
	iss := req.GetUrl()
	u, err := url.Parse(iss)
	if err != nil || len(iss) > issuer.MaxURL || u.Hostname() == "" || iss != "https://"+u.Host+strings.TrimRight(u.EscapedPath(), "/") {
		return nil, apierror.Invalid("url", "write the URL as https://HOST or https://HOST/PATH, without a slash at the end")
	}
	detail, publisher := iss, ""
	if req.GetPublisher() != "" {
		w, err := workload(strings.TrimPrefix(req.GetPublisher(), "workload/"))
		if err != nil {
			return nil, err
		}
		publisher = w.String()
		detail += ", published by " + publisher
	}
	return s.change(ctx, &gate.Call{Mutation: req, Subjects: onIDProvider(policy.IssuerPut, detail)}, true, func(r *gate.Round, p *fsm.IDProvider) error {
		switch p.Publisher = publisher; p.URL {
		case iss:
			return nil
		case "":
			p.URL = iss
			return addIDKey(r, p)
		}
		return apierror.Newf(hizov1.ReasonExists, "verifiers know this cluster as %s: to begin again with another URL, run `hizo auth id-token delete`", p.URL)
	})
}

// GetIDProvider describes the provider and its keys.
func (s *idtokenService) GetIDProvider(ctx context.Context, _ *hizov1.GetIDProviderRequest) (*hizov1.IDProvider, error) {
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: onIDProvider(policy.IssuerGet, "")}, idProviderNow)
}

// DeleteIDProvider switches ID tokens off.
func (s *idtokenService) DeleteIDProvider(ctx context.Context, req *hizov1.DeleteIDProviderRequest) (*hizov1.DeleteIDProviderResponse, error) {
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: onIDProvider(policy.IssuerDelete, ""),
		Body: func(*gate.Round) (fsm.Body, error) { return &fsm.IDProviderDelete{}, nil },
	})
	return &hizov1.DeleteIDProviderResponse{}, err
}

// RotateIDKey makes the next key. It replaces a key that has not signed yet.
func (s *idtokenService) RotateIDKey(ctx context.Context, req *hizov1.RotateIDKeyRequest) (*hizov1.IDProvider, error) {
	detail := "a new key"
	if req.GetNow() {
		detail += ", and all others are dropped"
	}
	return s.change(ctx, &gate.Call{Mutation: req, Subjects: onIDProvider(policy.IssuerPut, detail)}, false, func(r *gate.Round, p *fsm.IDProvider) error {
		if p.Keys = p.Keys[:idtoken.Keys(p.Keys).Signing(r.Now)+1]; req.GetNow() {
			p.Keys = nil
		}
		return addIDKey(r, p)
	})
}

// PublishIDKeys moves the rotation of keys on. Not everybody may call it: a false report would let a key sign that no verifier knows.
func (s *idtokenService) PublishIDKeys(ctx context.Context, req *hizov1.PublishIDKeysRequest) (*hizov1.IDProvider, error) {
	call := &gate.Call{Mutation: req, Prepare: func(r *gate.Round) error {
		r.DependOn(fsm.ObjIDProvider)
		p, err := idProvider(r.View) // change reports the error, to callers who are allowed
		r.Subjects = onIDProvider(policy.IDTokenPublish, fmt.Sprintf("keys written: %d", len(req.GetWritten())))
		r.Subjects[0].Granted = err == nil && p.Publisher == r.Caller.Name
		return nil
	}}
	return s.change(ctx, call, false, func(r *gate.Round, p *fsm.IDProvider) error {
		keys := idtoken.Keys(p.Keys).Needed(r.Now)
		keys.Published(req.GetWritten(), r.Now)
		if p.Keys = keys; keys.Due(r.Now) {
			return addIDKey(r, p)
		}
		return nil
	})
}
