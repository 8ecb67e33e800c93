package issuer

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

// TestBinding explains why a token does or does not match a binding, without logging in or
// consuming the token. To test an X.509-SVID, send its certificate chain in PEM.
func (s *Service) TestBinding(
	ctx context.Context, req *hizov1.TestBindingRequest,
) (*hizov1.TestBindingResponse, error) {
	if _, err := name.Binding(req.GetName()); err != nil {
		return nil, err
	}
	if len(req.GetToken()) > issuer.MaxToken {
		return nil, apierror.Invalid("token", "a token has at most %d bytes", issuer.MaxToken)
	}
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{request.OnBinding(policy.BindingTest, req.GetName())},
	}, func(res *gate.Result) (*hizov1.TestBindingResponse, error) {
		return s.testBinding(ctx, res, req)
	})
}

// bindingTest collects the results of the checks that TestBinding performs.
type bindingTest struct{ *hizov1.TestBindingResponse }

func (t *bindingTest) check(ok bool, what, detail string) {
	t.Checks = append(t.Checks, &hizov1.TestBindingResponse_Check{
		What: what, Ok: ok, Detail: request.Truncate(detail, maxClaimValue),
	})
	t.Matches = t.Matches && ok
}

func (s *Service) testBinding(
	ctx context.Context, res *gate.Result, req *hizov1.TestBindingRequest,
) (*hizov1.TestBindingResponse, error) {
	trust, err := s.federation.Load(federation.State{Store: res.Store, Verify: res.VerifyMAC})
	if err != nil {
		return nil, err
	}
	b := trust.Bindings[req.GetName()]
	if b == nil {
		return nil, apierror.New(hizov1.ReasonNotFound)
	}
	t := &bindingTest{&hizov1.TestBindingResponse{Matches: true}}
	e, claims, err := parseEvidence(req.GetToken())
	t.check(err == nil, "readable", describeEvidence(e, claims, err))
	if err != nil {
		return t.TestBindingResponse, nil
	}
	own := trust.Issuers[b.Issuer]
	if own == nil {
		t.check(false, "issuer", fmt.Sprintf("the binding's issuer %s is gone: put it again", b.Issuer))
		return t.TestBindingResponse, nil
	}
	assertion, err := own.Verify(ctx, e, res.Now)
	if why, rejected := issuer.Reason(err); rejected {
		detail := mismatchDetail(why, own, claims, res.Now)
		if failure, _ := s.federation.KeyStatus(own.Issuer); why == issuer.NoKeys && failure != "" {
			detail = string(why) + ": " + failure
		}
		t.check(false, "issuer "+own.Name, detail)
	} else if err != nil {
		return nil, err
	} else {
		t.check(true, "issuer "+own.Name,
			"signature, audience and times are good until "+assertion.Expires.UTC().Format(time.RFC3339))
		claims = assertion.Claims
	}
	for _, m := range b.Match {
		have, ok := claims[m.Name]
		switch {
		case !ok:
			t.check(false, m.Name, fmt.Sprintf("is absent, must be %q", m.Value))
		case have != m.Value:
			t.check(false, m.Name,
				fmt.Sprintf("is %q, must be %q", request.Truncate(have, request.MaxClaimBytes), m.Value))
		default:
			t.check(true, m.Name, fmt.Sprintf("is %q", have))
		}
	}
	if b.Compiled != nil {
		t.check(b.Compiled.Holds(claims), "condition", request.Truncate(b.Condition, request.MaxClaimBytes))
	}
	w, ok := res.Store.Workload(b.Workload)
	t.check(ok && !w.Disabled, "workload/"+b.Workload,
		map[bool]string{true: "is enabled", false: "is disabled or gone"}[ok && !w.Disabled])
	for _, n := range slices.Sorted(maps.Keys(claims)) {
		t.Claims = append(t.Claims, &hizov1.Claim{Name: n, Value: request.Truncate(claims[n], maxClaimValue)})
	}
	return t.TestBindingResponse, nil
}

// parseEvidence parses a JWT or a PEM certificate chain, and returns its unverified claims.
func parseEvidence(text string) (*federation.Evidence, issuer.Claims, error) {
	if !strings.HasPrefix(text, "-----BEGIN") {
		token, err := issuer.Parse(text)
		if err != nil {
			return nil, nil, err
		}
		return &federation.Evidence{Token: token}, token.Unverified(), nil
	}
	e := &federation.Evidence{}
	for rest := []byte(text); ; {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			break
		}
		if block.Type != "CERTIFICATE" {
			continue // skip other PEM blocks, such as the private key
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, nil, err
		}
		e.Chain = append(e.Chain, cert)
	}
	if len(e.Chain) == 0 {
		return nil, nil, &issuer.Rejection{Why: issuer.Malformed}
	}
	claims := issuer.Claims{}
	if len(e.Chain[0].URIs) == 1 {
		claims["sub"] = e.Chain[0].URIs[0].String()
	}
	return e, claims, nil
}

func describeEvidence(e *federation.Evidence, claims issuer.Claims, err error) string {
	switch {
	case err != nil:
		if why, ok := issuer.Reason(err); ok {
			return string(why)
		}
		return string(issuer.Malformed)
	case e.Token == nil:
		return "a certificate of " + claims["sub"]
	}
	return fmt.Sprintf("a JWT of %s about %s", request.Truncate(claims["iss"], request.MaxClaimBytes),
		request.Truncate(claims["sub"], request.MaxClaimBytes))
}

// mismatchDetail describes what was expected and what the token has instead.
func mismatchDetail(why issuer.Why, t *federation.Issuer, claims issuer.Claims, now int64) string {
	at := time.UnixMilli(now).UTC().Format(time.RFC3339)
	switch why {
	case issuer.OtherIssuer:
		return fmt.Sprintf("%s: the binding's is %s", why, t.URL)
	case issuer.OtherAudience:
		return fmt.Sprintf("%s: aud is %s, taken is %s and nothing beside it", why,
			request.Truncate(claims["aud"], request.MaxClaimBytes), strings.Join(t.Audiences, ", "))
	case issuer.Expired, issuer.NotYet, issuer.TooOld:
		return fmt.Sprintf("%s: iat %s, nbf %s, exp %s; cluster time is %s", why, formatTimeClaim(claims["iat"]),
			formatTimeClaim(claims["nbf"]), formatTimeClaim(claims["exp"]), at)
	case issuer.Algorithm:
		return fmt.Sprintf("%s: allowed are %s", why, strings.Join(t.Algorithms, ", "))
	}
	return string(why)
}

func formatTimeClaim(seconds string) string {
	var n float64
	if _, err := fmt.Sscanf(seconds, "%g", &n); err != nil {
		return "absent"
	}
	return time.Unix(int64(n), 0).UTC().Format(time.RFC3339)
}
