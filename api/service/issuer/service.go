// Package issuer implements IssuerService, which manages the trusted OIDC and SPIFFE identity
// providers (issuers), and the bindings that map their claims to workloads.
package issuer

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate       *gate.Gate
	Limits     *request.Limits
	Federation *federation.Federation
}

// Service implements hizov1.IssuerServiceServer.
type Service struct {
	hizov1.UnimplementedIssuerServiceServer
	gate       *gate.Gate
	limits     *request.Limits
	federation *federation.Federation
}

// New returns the service.
func New(c Config) *Service {
	return &Service{gate: c.Gate, limits: c.Limits, federation: c.Federation}
}

// defaultAudience derives a token audience from the cluster ID, for issuers that configure none.
// Clients can compute the same audience, because the CA certificate's subject contains the cluster
// ID.
func defaultAudience(id [16]byte) string { return hizov1.AudiencePrefix + hex.EncodeToString(id[:]) }

// PutIssuer creates or updates an issuer.
func (s *Service) PutIssuer(ctx context.Context, req *hizov1.PutIssuerRequest) (*hizov1.Issuer, error) {
	in := req.GetIssuer()
	if _, err := name.Issuer(in.GetName()); err != nil {
		return nil, err
	}
	if in.GetOnce() && in.GetKind() == issuer.SPIFFE {
		return nil, apierror.Invalid("once",
			"a trust domain can't have once, because a workload shows the same SVID at every connection")
	}
	if most := int64(issuer.MaxAge / time.Second); in.GetMaxAgeSeconds() < 0 || in.GetMaxAgeSeconds() > most {
		return nil, apierror.Invalid("max_age_seconds", "an age is between 1 and %d seconds", most)
	}
	record := fsm.Issuer{
		Name: in.GetName(), Kind: in.GetKind(), URL: in.GetUrl(), Audiences: in.GetAudiences(),
		Algorithms: in.GetAlgorithms(),
		Keys:       in.GetKeys(), KeysURL: in.GetKeysUrl(), CA: in.GetCa(), Local: in.GetAllowLocal(),
		Once:   in.GetOnce(),
		MaxAge: in.GetMaxAgeSeconds() * 1000,
	}
	if record.Kind == "" {
		record.Kind = issuer.OIDC
	}
	if len(record.Algorithms) == 0 {
		record.Algorithms = issuer.DefaultAlgorithms()
	}
	if record.MaxAge == 0 {
		record.MaxAge = issuer.DefaultMaxAge.Milliseconds()
	}
	t := request.OnIssuer(policy.IssuerPut, record.Name)
	t.Detail = issuerDetail(&record)
	// Run the check lazily, so that keys are parsed only after the caller has been authorized.
	valid := sync.OnceValue(func() error { return s.federation.Check(record) })
	var stored fsm.Issuer
	call := &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t},
	}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		if len(record.Audiences) == 0 {
			record.Audiences = []string{defaultAudience(a.Cluster.ID)}
		}
		if err := valid(); err != nil {
			return nil, err
		}
		if err := checkBindings(a, &record); err != nil {
			return nil, err
		}
		record.By, record.Created = a.Caller.Name, a.Now
		var err error
		record.MAC, err = a.MAC(record)
		stored = record
		call.Detail = issuerRules(&record)
		a.DependOn(fsm.ObjIssuer(record.Name))
		earlier, ok := a.Store.Issuer(record.Name)
		revoke := req.GetRevokeLogins() || ok && isStricter(&record, &earlier)
		if revoke {
			call.Detail += ", logins revoked"
		}
		return &fsm.IssuerPut{Issuer: record, RevokeTokens: revoke}, err
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	if now, ok := res.Store.Issuer(record.Name); ok {
		stored = now
	}
	return issuerToProto(stored), nil
}

// issuerDetail describes an issuer for the audit log: its kind, its URL and the source of its keys.
func issuerDetail(i *fsm.Issuer) string {
	keys := "by discovery"
	switch {
	case len(i.Keys) > 0:
		keys = fmt.Sprintf("sha256:%x", sha256.Sum256(i.Keys))
	case i.KeysURL != "":
		keys = "from " + request.Truncate(i.KeysURL, issuer.MaxURL)
	}
	return fmt.Sprintf("%s %s, keys %s", request.Truncate(i.Kind, 16), request.Truncate(i.URL, issuer.MaxURL), keys)
}

// issuerRules describes for the audit log which tokens a validated issuer accepts.
func issuerRules(i *fsm.Issuer) string {
	text := fmt.Sprintf("with audiences %q, algorithms %s, max age %s, once %t", i.Audiences, i.Algorithms,
		time.Duration(i.MaxAge)*time.Millisecond, i.Once)
	if len(i.CA) > 0 {
		text += fmt.Sprintf(", CA sha256:%x", sha256.Sum256(i.CA))
	}
	if i.Local {
		text += ", local addresses allowed"
	}
	return text
}

// isStricter reports whether `next` rejects tokens that `earlier` accepted. Logins do not keep their
// tokens, so all of them must then be revoked. Keys do not count, because providers rotate them.
func isStricter(next, earlier *fsm.Issuer) bool {
	lacks := func(have, want []string) bool {
		return slices.ContainsFunc(want, func(s string) bool { return !slices.Contains(have, s) })
	}
	return next.Kind != earlier.Kind || next.URL != earlier.URL || next.MaxAge < earlier.MaxAge ||
		next.Once && !earlier.Once || lacks(next.Audiences, earlier.Audiences) ||
		lacks(next.Algorithms, earlier.Algorithms)
}

func issuerToProto(i fsm.Issuer) *hizov1.Issuer {
	return &hizov1.Issuer{
		Name: i.Name, Kind: i.Kind, Url: i.URL, Audiences: i.Audiences, Algorithms: i.Algorithms, Keys: i.Keys,
		KeysUrl: i.KeysURL, Ca: i.CA, AllowLocal: i.Local, Once: i.Once, MaxAgeSeconds: i.MaxAge / 1000,
		By: i.By, CreatedUnix: i.Created / 1000,
	}
}

// ListIssuers lists the issuers by name.
func (s *Service) ListIssuers(
	ctx context.Context, req *hizov1.ListIssuersRequest,
) (*hizov1.ListIssuersResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{gate.OnVault(policy.IssuerList, "")}, // every team needs them for its bindings
	}, func(res *gate.Result) (*hizov1.ListIssuersResponse, error) {
		items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), res.Store.IssuersAfter(req.GetAfter()),
			func(i fsm.Issuer) *hizov1.Issuer {
				one := issuerToProto(i)
				one.Keys, one.Ca = nil, nil // only GetIssuer returns the keys and the CA
				return one
			})
		return &hizov1.ListIssuersResponse{Issuers: items, Next: next}, nil
	})
}

// GetIssuer returns one issuer with its keys.
func (s *Service) GetIssuer(ctx context.Context, req *hizov1.GetIssuerRequest) (*hizov1.Issuer, error) {
	if _, err := name.Issuer(req.GetName()); err != nil {
		return nil, err
	}
	t := request.OnIssuer(policy.IssuerGet, req.GetName())
	t.Resource = policy.AnyVault()
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{t},
	}, func(res *gate.Result) (*hizov1.Issuer, error) {
		i, ok := res.Store.Issuer(req.GetName())
		if !ok {
			return nil, apierror.New(hizov1.ReasonNotFound)
		}
		out := issuerToProto(i)
		out.FetchFailure, out.UnknownKeyUnix = s.federation.KeyStatus(i)
		return out, nil
	})
}

// DeleteIssuer deletes an issuer and revokes the tokens that were issued through it.
func (s *Service) DeleteIssuer(
	ctx context.Context, req *hizov1.DeleteIssuerRequest,
) (*hizov1.DeleteIssuerResponse, error) {
	if _, err := name.Issuer(req.GetName()); err != nil {
		return nil, err
	}
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{request.OnIssuer(policy.IssuerDelete, req.GetName())},
		Body:     func(*gate.Attempt) (fsm.Body, error) { return &fsm.IssuerDelete{Name: req.GetName()}, nil },
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.DeleteIssuerResponse{}, nil
}
