package secret

import (
	"context"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/login"
	"github.com/hizo/hizo/api/name"
)

// Start combines a job's login and its Inject call into one Raft command with one audit record. It
// requires the same permissions as Inject. It can return the errors of both the login method and
// Inject.
func (s *Service) Start(ctx context.Context, req *hizov1.StartRequest) (*hizov1.StartResponse, error) {
	l, err := s.startLogin(ctx, req)
	if err != nil {
		return nil, err
	}
	if req.GetInject().GetWhole().GetDescribe() {
		return nil, apierror.Invalid("describe", "a start returns values: log in, and call Inject to describe a secret")
	}
	l.Mutation = req
	needsToken := func(a *gate.Attempt) bool {
		if req.GetIssueToken() || req.GetIssueTokenIfSingleUse() && l.SingleUse {
			return true
		}
		run, err := a.CallerRun()
		return err == nil && req.GetInject().GetPipeline() &&
			slices.ContainsFunc(grant.References(&run.Pipeline), needsAnotherCall)
	}
	out := &hizov1.StartResponse{}
	out.Inject, err = s.inject(ctx, req.GetInject(), func(ctx context.Context, c *gate.Call) (*gate.Result, error) {
		res, token, err := s.gate.Start(ctx, l, c, needsToken)
		out.Login = token
		return res, err
	})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// needsAnotherCall reports whether a reference points to a lease or an upstream. Inject returns
// such references unresolved, so the client must resolve them with another call.
func needsAnotherCall(reference string) bool {
	return name.IsLeaseReference(reference) || name.IsConnectReference(reference)
}

func (s *Service) startLogin(ctx context.Context, req *hizov1.StartRequest) (*gate.Login, error) {
	switch c := req.GetLogin().(type) {
	case *hizov1.StartRequest_Jwt:
		return login.WithJWT(s.federation, c.Jwt)
	case *hizov1.StartRequest_Spiffe:
		return login.WithSVID(ctx, s.federation, c.Spiffe)
	case *hizov1.StartRequest_Certificate:
		return login.WithCertificate(ctx, c.Certificate)
	case *hizov1.StartRequest_SecretId:
		if c.SecretId.GetReplaceToken() {
			return nil, apierror.Invalid("replace_token", "a start cannot replace a token: call LoginWorkload")
		}
		return login.WithSecretID(c.SecretId)
	}
	return nil, apierror.Invalid("login", "set one of jwt, secret_id, certificate and spiffe")
}
