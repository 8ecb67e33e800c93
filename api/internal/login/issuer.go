package login

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"strings"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/fsm"
)

// WithJWT authenticates a workload with a token from an identity provider. If the issuer has the
// "once" option, each token is accepted only once. Otherwise a token can be reused until it
// expires, which is necessary for Kubernetes projected tokens.
func WithJWT(f *federation.Federation, req *hizov1.LoginTokenRequest) (*gate.Login, error) {
	client, err := ClientKey(req.GetClientKey())
	if err != nil {
		return nil, err
	}
	e := &federation.Evidence{}
	if len(req.GetToken()) > issuer.MaxToken {
		return nil, apierror.Invalid("token", "a token has at most %d bytes", issuer.MaxToken)
	}
	if e.Token, err = issuer.Parse(req.GetToken()); err != nil {
		return nil, apierror.Invalid("token",
			"not a signed JWT: it is cut, of another kind, or has claims that are ambiguous")
	}
	l, err := federatedLogin(f, gate.MethodOIDC, e, req.GetWorkload(), req.GetTtlSeconds())
	if err != nil {
		return nil, err
	}
	l.Mutation = req
	l.CheckUnused = func(attempt *gate.Attempt) fsm.Code {
		if l.Proof.Issuer.Once && attempt.Store.AssertionUsed(l.Proof.Assertion.ID[:]) {
			return fsm.CodeUsed
		}
		return fsm.CodeOK
	}
	l.Body = func(_ *gate.Attempt, token fsm.Token) (fsm.Body, error) {
		a := l.Proof.Assertion
		return &fsm.Login{
			Token: token, ClientKey: client, Assertion: a.ID[:], AssertionExpires: a.Expires.UnixMilli(),
			AssertionIssued: a.Issued.UnixMilli(),
		}, nil
	}
	return l, nil
}

// WithSVID authenticates a workload with the X.509-SVID of its connection. The TLS handshake has
// proven possession of the key, so the login cannot be replayed.
func WithSVID(ctx context.Context, f *federation.Federation, req *hizov1.LoginSPIFFERequest) (*gate.Login, error) {
	chain, ok := clientChain(ctx)
	if !ok {
		return nil, apierror.Newf(hizov1.ReasonUnauthenticated,
			"the connection has no client certificate: connect with an X.509-SVID, or log in another way")
	}
	l, err := federatedLogin(f, gate.MethodSPIFFE, &federation.Evidence{Chain: chain}, req.GetWorkload(),
		req.GetTtlSeconds())
	if err != nil {
		return nil, err
	}
	return l, nil
}

// federatedLogin returns a login whose account is determined by an identity provider's claims.
func federatedLogin(
	f *federation.Federation, method string, e *federation.Evidence, asked string, seconds int64,
) (*gate.Login, error) {
	check := name.Vault
	if strings.Contains(asked, "/") {
		check = name.Workload
	}
	if _, err := check(asked); err != nil && asked != "" {
		return nil, err
	}
	ttl, err := request.ParseTTL(seconds, gate.MaxTokenTTL)
	if err != nil {
		return nil, err
	}
	l := &gate.Login{Account: name.Principal{Kind: name.KindWorkload, Name: asked}, Method: method, TTL: ttl}
	l.Verify = func(ctx context.Context, a *gate.Attempt) (bool, error) {
		// the login may be retried, so clear the results of any earlier attempt
		l.Proof, l.DenialReason, l.DenialError, l.Outage, l.Account.Name = nil, "", nil, false, asked
		a.DependOn(fsm.ObjIssuers)
		trust, err := f.Load(federation.State{Store: a.Store, Verify: a.VerifyMAC})
		if err != nil {
			return false, err
		}
		found, err := trust.Prove(ctx, e, cmp.Or(asked, vaultOfPipeline(ctx)), a.Now)
		l.Claims = auditClaims(e, found)
		if why, ok := issuer.Reason(err); ok {
			l.DenialReason = string(why)
			if l.Outage = why == issuer.NoKeys; l.Outage {
				// The provider's keys are unavailable. Report that as an outage rather than as a
				// rejected credential, because clients stop serving when their credential is
				// rejected.
				l.DenialError = apierror.Newf(hizov1.ReasonTarget,
					"%s, so the credential was not checked: try again, and see `hizo auth issuer list`", why)
			}
			return false, nil
		}
		if err != nil {
			return false, err
		}
		// Retry the login only if this one binding changes. If the login depended on all bindings,
		// other teams could force retries by changing theirs.
		a.DependOnIndex(fsm.ObjClaimBinding(found.Binding.Name), found.Binding.Changed)
		if found.Issuer.Kind == issuer.SPIFFE {
			l.Method = gate.MethodSPIFFE
		}
		l.Proof, l.Account.Name = found, found.Binding.Workload
		l.SingleUse = found.Issuer.Once && e.Token != nil
		l.NotAfter = a.Now + found.Binding.MaxTTL
		if e.Token == nil {
			l.NotAfter = min(l.NotAfter, found.Assertion.Expires.UnixMilli())
		}
		a.DependOn(gate.ObjPrincipal(l.Account))
		enabled, err := a.Enabled(l.Account)
		if !enabled {
			l.DenialReason = "the workload is disabled"
		}
		return enabled, err
	}
	return l, nil
}

// vaultOfPipeline returns the vault of the pipeline that a request names, or "".
func vaultOfPipeline(ctx context.Context) string {
	p, _ := name.ParsePipeline(strings.Join(metadata.ValueFromIncomingContext(ctx, hizov1.MetaPipeline), ","))
	return p.Vault
}

// maxUnverified limits the text that an unauthenticated client can write to the audit log, in
// bytes.
const maxUnverified = 64

// unverifiedText prepares an unverified claim for an audit record. Long text is replaced by its
// hash.
func unverifiedText(text string) string {
	if len(text) <= maxUnverified {
		return text
	}
	return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(text)))
}

// auditClaims returns the claims for the encrypted part of a login's audit record. For a successful
// login, these are the claims that matched the claim binding (the rule that maps an external
// identity to a workload). For a failed login, they describe the identity that the client
// presented.
func auditClaims(e *federation.Evidence, p *federation.Proof) map[string]string {
	out := make(map[string]string)
	switch {
	case p != nil && p.Binding != nil:
		out["issuer"], out["binding"] = p.Issuer.Name, p.Binding.Name
		for _, c := range p.Claims {
			out["claim."+c.Name] = request.Truncate(c.Value, request.MaxClaimBytes)
		}
	case p != nil && p.Assertion != nil:
		out["issuer"] = p.Issuer.Name
		out["claim.iss"], out["claim.sub"] = request.Truncate(p.Assertion.Claims["iss"],
			request.MaxClaimBytes), request.Truncate(p.Assertion.Claims["sub"], request.MaxClaimBytes)
	case e.Token != nil:
		_, iss := e.Token.From()
		out["unverified.iss"], out["unverified.sub"] = unverifiedText(iss), unverifiedText(e.Token.Subject())
	default:
		if id, ok := issuer.TrustDomain(e.Chain[0]); ok {
			out["unverified.trust_domain"] = unverifiedText(id)
		}
	}
	return out
}

// clientChain returns the client certificates of the connection. The handshake has proven
// possession of the leaf's key, but has not verified the chain.
func clientChain(ctx context.Context) ([]*x509.Certificate, bool) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return nil, false
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok || len(info.State.PeerCertificates) == 0 {
		return nil, false
	}
	return info.State.PeerCertificates, true
}
