package api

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
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/fsm"
)

// idtokenService signs ID tokens for the runs of pipelines, and manages the keys (idtoken_keys.go).
type idtokenService struct {
	hizov1.UnimplementedIDTokenServiceServer
	gate   *gate.Gate
	limits *Limits
}

// Lifetimes of ID tokens in seconds.
const (
	minIDTokenTTL     = 5
	defaultIDTokenTTL = 600
	maxIDTokenTTL     = 3600
)

// idTokenPart and the audience are the detail of a token's audit record. Logs contain this text, so it can't change.
const idTokenPart = "id-token:"

// checkAudience refuses the characters that separate the parts of a record's detail.
func checkAudience(audience string) error {
	if audience == "" || len(audience) > issuer.MaxAudience || strings.ContainsFunc(audience, func(r rune) bool { return r <= ' ' || r > '~' || r == ';' }) {
		return apierror.Invalid("audience", "an audience has 1 to %d ASCII characters, without spaces and ';'", issuer.MaxAudience)
	}
	return nil
}

// audiencesOf returns the audiences of a pipeline. The decision then depends on them.
func audiencesOf(r *gate.Round, vault, pipeline string) (fsm.IDAudiences, error) {
	object := fsm.ObjIDAudiences(vault, pipeline)
	r.DependOn(object)
	a, ok := r.Store.IDAudiences(vault, pipeline)
	if !ok {
		return a, nil
	}
	return a, r.VerifyMAC(a, a.MAC, object)
}

// SetIDAudience allows an audience to a pipeline, or takes it away.
func (s *idtokenService) SetIDAudience(ctx context.Context, req *hizov1.SetIDAudienceRequest) (*hizov1.SetIDAudienceResponse, error) {
	p, err := pipelineName(req.GetVault(), req.GetPipeline())
	if err = cmp.Or(err, checkAudience(req.GetAudience())); err != nil {
		return nil, err
	}
	audience, ttl := req.GetAudience(), cmp.Or(req.GetTtlSeconds(), defaultIDTokenTTL)
	if ttl < minIDTokenTTL || ttl > maxIDTokenTTL {
		return nil, apierror.Invalid("ttl_seconds", "an ID token lasts %d to %d seconds", minIDTokenTTL, maxIDTokenTTL)
	}
	detail := fmt.Sprintf("gets ID tokens of %d s for %s", ttl, audience)
	if req.GetRemove() {
		detail = "no longer gets ID tokens for " + audience
	}
	_, err = s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{onPipeline(policy.PipelineGrant, p, detail)},
		Body: func(r *gate.Round) (fsm.Body, error) {
			if _, exists, err := r.FindPipeline(p); err != nil || !exists {
				return nil, cmp.Or(err, noPipeline(p))
			}
			a, err := audiencesOf(r, p.Vault, p.Name)
			if err != nil {
				return nil, err
			}
			before := len(a.Audiences)
			a.Audiences = slices.DeleteFunc(a.Audiences, func(have fsm.IDAudience) bool { return have.Name == audience })
			if !req.GetRemove() {
				a.Audiences = append(a.Audiences, fsm.IDAudience{Name: audience, Seconds: uint32(ttl)})
			} else if len(a.Audiences) == before {
				return nil, apierror.NotFound("the pipeline %s does not have this audience: see `hizo pipeline show %[1]s`", p)
			}
			a.MAC, err = r.MAC(a)
			return &a, err
		},
	})
	return &hizov1.SetIDAudienceResponse{}, err
}

// IssueIDToken signs a token after its record has committed. Like a sealed value, a token belongs to the pipeline itself, so the
// action is "open".
func (s *idtokenService) IssueIDToken(ctx context.Context, req *hizov1.IssueIDTokenRequest) (*hizov1.IssueIDTokenResponse, error) {
	audience := req.GetAudience()
	if err := cmp.Or(checkAudience(audience), s.limits.text("execution", req.GetExecution())); err != nil {
		return nil, err
	}
	var (
		run *gate.Run
		iss string
		key fsm.IDKey
		ttl uint32
	)
	answer, err := s.gate.Do(ctx, &gate.Call{
		Reason: req.GetExecution(),
		Prepare: func(r *gate.Round) (err error) {
			if run, err = r.CallerRun(); err == nil {
				r.Subjects = []gate.Subject{onOwn(r, run, idTokenPart+audience)}
			}
			return err
		},
		Body: func(r *gate.Round) (fsm.Body, error) {
			allowed, err := audiencesOf(r, run.Pipeline.Vault, run.Pipeline.Name)
			if err != nil {
				return nil, err
			}
			i := slices.IndexFunc(allowed.Audiences, func(a fsm.IDAudience) bool { return a.Name == audience })
			if i < 0 {
				return nil, gate.Deny("the pipeline does not have this audience: ask a SecurityEngineer for `hizo auth id-token allow %s AUDIENCE`", run.Name)
			}
			ttl = allowed.Audiences[i].Seconds
			if iss, key, err = signingKey(r); err != nil {
				return nil, err
			}
			return nil, hybrid.CheckPublic(req.GetExecutionKey())
		},
	})
	if err != nil {
		return nil, err
	}
	token, err := idtoken.Sign(answer.Keys, key, idtoken.Claims{
		Issuer: iss, Subject: "pipeline:" + run.Name + ":" + answer.Caller.Name, Audience: audience,
		IssuedAt: answer.Now / 1000, Expires: answer.Now/1000 + int64(ttl),
		ID:    fmt.Sprintf("%d-%s", answer.Audit, rand.Text()), // after a restore, the numbers of records repeat
		Vault: run.Pipeline.Vault, Pipeline: run.Name, Principal: answer.Caller.Name,
	})
	if err != nil {
		return nil, err
	}
	defer token.Wipe()
	sealed, err := inject.SealIDToken(req.GetExecutionKey(), audience, token)
	return &hizov1.IssueIDTokenResponse{Sealed: sealed, TtlSeconds: ttl}, err
}

// idTokenValidity judges a token by the longest lifetime, because the audience may have had another one at that time.
func idTokenValidity(r *hizov1.Release, now int64) (state, remedy, why string) {
	if now < r.GetTimeUnixMs()+maxIDTokenTTL*1000 {
		return "unknown", "wait", "an ID token expires within an hour; sessions that it has opened end at its audience"
	}
	return "ended", "", "the ID token has expired; sessions that it has opened end at its audience"
}

// idTokens adds a verdict for each audience of the pipeline.
func (c *pipelineCheck) idTokens() error {
	p := &c.run.Pipeline
	allowed, err := audiencesOf(c.Round, p.Vault, p.Name)
	if err != nil {
		return err
	}
	for _, a := range allowed.Audiences {
		out := &checkedVariable{Name: "--id-token", Kind: "id-token", Source: a.Name, Verdict: verdictGets}
		if _, _, err := signingKey(c.Round); err != nil {
			out.Verdict, out.Why = verdictRefused, apierror.From(err).Message
		}
		c.add(out, policy.Open, policy.Pipeline(p.Vault, p.Name))
	}
	return nil
}
