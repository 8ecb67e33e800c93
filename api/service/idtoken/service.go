// Package idtoken implements IDTokenService, which signs OIDC ID tokens for pipeline runs, manages
// the audiences of a pipeline, and rotates the signing keys (keys.go).
package idtoken

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/idtoken"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate   *gate.Gate
	Limits *request.Limits
}

// Service implements hizov1.IDTokenServiceServer.
type Service struct {
	hizov1.UnimplementedIDTokenServiceServer
	gate   *gate.Gate
	limits *request.Limits
}

// New returns the service.
func New(c Config) *Service {
	return &Service{gate: c.Gate, limits: c.Limits}
}

// checkAudience validates an audience. Spaces and semicolons are rejected, because they are
// separators in the detail of an audit record.
func checkAudience(audience string) error {
	if audience == "" || len(audience) > issuer.MaxAudience || strings.ContainsFunc(audience, func(r rune) bool {
		return r <= ' ' || r > '~' || r == ';'
	}) {
		return apierror.Invalid("audience", "an audience has 1 to %d ASCII characters, without spaces and ';'",
			issuer.MaxAudience)
	}
	return nil
}

// SetIDAudience adds an audience to a pipeline, or removes it.
func (s *Service) SetIDAudience(
	ctx context.Context, req *hizov1.SetIDAudienceRequest,
) (*hizov1.SetIDAudienceResponse, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetPipeline())
	if err = cmp.Or(err, checkAudience(req.GetAudience())); err != nil {
		return nil, err
	}
	audience, ttl := req.GetAudience(), cmp.Or(req.GetTtlSeconds(), grant.DefaultIDTokenTTL)
	if ttl < grant.MinIDTokenTTL || ttl > grant.MaxIDTokenTTL {
		return nil, apierror.Invalid("ttl_seconds", "an ID token lasts %d to %d seconds", grant.MinIDTokenTTL,
			grant.MaxIDTokenTTL)
	}
	detail := fmt.Sprintf("gets ID tokens of %d s", ttl)
	if req.GetRemove() {
		detail = "no longer gets ID tokens"
	}
	var call *gate.Call
	call = &gate.Call{
		Mutation: req, Subjects: []gate.Subject{request.OnPipeline(policy.PipelineGrant, p, detail)},
		Removes: req.GetRemove(),
		Body: func(attempt *gate.Attempt) (fsm.Body, error) {
			if _, exists, err := attempt.FindPipeline(p); err != nil || !exists {
				return nil, cmp.Or(err, request.PipelineNotFound(p))
			}
			a, err := grant.LoadAudiences(attempt, p.Vault, p.Name)
			if err != nil {
				return nil, err
			}
			before := len(a.Audiences)
			a.Audiences = slices.DeleteFunc(a.Audiences, func(have fsm.IDAudience) bool {
				return have.Name == audience
			})
			if !req.GetRemove() {
				if err := grant.CheckAllowlist(ctx, attempt, p.Vault, outbound.Audience+audience); err != nil {
					return nil, err
				}
				a.Audiences = append(a.Audiences, fsm.IDAudience{Name: audience, Seconds: uint32(ttl)})
			} else if len(a.Audiences) == before {
				return nil, apierror.NotFound("the pipeline %s has no audience %s: see `hizo pipeline show %[1]s`", p,
					audience)
			}
			call.Detail = "for " + audience // not earlier: an audience that is rejected may be a pasted value
			a.MAC, err = attempt.MAC(a)
			return &a, err
		},
	}
	_, err = s.gate.Do(ctx, call)
	return &hizov1.SetIDAudienceResponse{}, err
}

// IssueIDToken signs an ID token, after the call's audit record has been committed. It requires the
// pipeline's "open" permission, which also allows decrypting the pipeline's encrypted variables.
func (s *Service) IssueIDToken(
	ctx context.Context, req *hizov1.IssueIDTokenRequest,
) (*hizov1.IssueIDTokenResponse, error) {
	audience := req.GetAudience()
	if err := cmp.Or(checkAudience(audience), s.limits.CheckText("execution", req.GetExecution())); err != nil {
		return nil, err
	}
	var (
		run *gate.Run
		iss string
		key fsm.IDKey
		ttl uint32
	)
	res, err := s.gate.Do(ctx, &gate.Call{
		Reason: req.GetExecution(),
		Prepare: func(attempt *gate.Attempt) (err error) {
			if run, err = attempt.CallerRun(); err != nil {
				return err
			}
			allowed, err := grant.LoadAudiences(attempt, run.Pipeline.Vault, run.Pipeline.Name)
			recorded := "?" // an unknown audience may be a pasted value
			ttl = 0
			if i := slices.IndexFunc(allowed.Audiences, func(a fsm.IDAudience) bool { return a.Name == audience }); i >= 0 {
				recorded, ttl = audience, allowed.Audiences[i].Seconds
			}
			attempt.Subjects = []gate.Subject{grant.OnOwnPipeline(attempt, run, auditquery.DetailIDToken+recorded)}
			return err
		},
		Body: func(attempt *gate.Attempt) (_ fsm.Body, err error) {
			if ttl == 0 {
				return nil, gate.Deny("the pipeline does not have this audience: ask a SecurityEngineer for `hizo auth id-token allow %s AUDIENCE`", run.Name)
			}
			if err := grant.CheckAllowlist(ctx, attempt, run.Pipeline.Vault, outbound.Audience+audience); err != nil {
				return nil, err
			}
			if iss, key, err = grant.SigningKey(attempt); err != nil {
				return nil, err
			}
			return nil, hybrid.CheckPublic(req.GetExecutionKey())
		},
	})
	if err != nil {
		return nil, err
	}
	// Names cannot contain colons, so the subject identifies the pipeline and the principal
	// unambiguously.
	token, err := idtoken.Sign(res.Keys, key, idtoken.Claims{
		Issuer: iss, Subject: "pipeline:" + run.Name + ":" + res.Caller.Name, Audience: audience,
		IssuedAt: res.Now / 1000, Expires: res.Now/1000 + int64(ttl),
		// Add a random suffix, because audit sequence numbers can repeat after a restore.
		ID:    fmt.Sprintf("%d-%s", res.Audit, rand.Text()),
		Vault: run.Pipeline.Vault, Pipeline: run.Name, Principal: res.Caller.Name,
	})
	if err != nil {
		return nil, err
	}
	defer token.Wipe()
	sealed, err := inject.SealIDToken(req.GetExecutionKey(), audience, token)
	return &hizov1.IssueIDTokenResponse{Sealed: sealed, TtlSeconds: ttl}, err
}
