package api_test

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
)

// A claim binding maps JWT claims to a workload. Conditions that are safe with a private issuer
// could let outsiders log in with a multi-tenant issuer. So an issuer that has such a binding
// cannot be changed to a multi-tenant one.
func TestAnotherIssuerOpensNoBinding(t *testing.T) {
	t.Parallel()
	c := startCI(t)
	ctx, issuers := t.Context(), c.Engineer.Issuers()
	c.bind(&hizov1.Binding{Name: "ml/branch", Issuer: "ci", Workload: "ml/train", Match: match("ref", "refs/heads/main")})
	github := &hizov1.PutIssuerRequest{
		Issuer: &hizov1.Issuer{Name: "ci", Url: "https://token.actions.githubusercontent.com", Keys: c.JWKS()},
	}
	if _, err := issuers.PutIssuer(ctx, github); apitest.Reason(err) != hizov1.ReasonInvalid {
		t.Errorf("the issuer gets another URL: %v", err)
	}
	if _, err := issuers.DeleteIssuer(ctx, &hizov1.DeleteIssuerRequest{Name: "ci"}); err != nil {
		t.Fatal(err)
	}
	if _, err := issuers.PutIssuer(ctx, github); apitest.Reason(err) != hizov1.ReasonInvalid {
		t.Errorf("the issuer is made anew: %v", err)
	}
	if _, err := issuers.DeleteBinding(ctx, &hizov1.DeleteBindingRequest{Name: "ml/branch"}); err != nil {
		t.Fatal(err)
	}
	c.issuer(github.GetIssuer())
}

func TestPatternsNameTheOwner(t *testing.T) {
	t.Parallel()
	c := startCI(t)
	c.issuer(&hizov1.Issuer{Name: "github", Url: "https://token.actions.githubusercontent.com", Keys: c.JWKS()})
	c.issuer(&hizov1.Issuer{Name: "google", Url: "https://accounts.google.com", Keys: c.JWKS()})
	for _, a := range []struct{ issuer, claim, comparison, reason string }{
		{"github", "sub", `like "repo:org/*"`, ""},
		{"github", "sub", `like "environment:prod:repo:org/*"`, ""},
		{"github", "sub", `like "*:repo:org/*"`, hizov1.ReasonInvalid},
		{"google", "email", `== "train@project.iam.gserviceaccount.com"`, ""},
		{"google", "hd", `== "example.org"`, ""},
		{"google", "email", `like "*@gmail.com"`, hizov1.ReasonInvalid},
		{"google", "email", `like "*@developer.gserviceaccount.com"`, hizov1.ReasonInvalid},
	} {
		_, err := c.Engineer.Issuers().PutBinding(t.Context(), &hizov1.PutBindingRequest{Binding: &hizov1.Binding{
			Name: "ml/b", Issuer: a.issuer, Workload: "ml/train",
			Condition: fmt.Sprintf("context.claims.hasTag(%[1]q) && context.claims.getTag(%[1]q) %s", a.claim,
				a.comparison),
		}})
		if apitest.Reason(err) != a.reason {
			t.Errorf("%s %s: %v", a.claim, a.comparison, err)
		}
	}
}

// A login stores only the claims that its binding names, and its expiry is fixed. So it cannot be
// checked against a binding that names another claim or allows less time.
func TestStricterBindingRevokesLogins(t *testing.T) {
	t.Parallel()
	c := startCI(t)
	for change, a := range map[string]struct {
		binding *hizov1.Binding
		reason  string
	}{
		"condition":   {&hizov1.Binding{Condition: `!context.claims.hasTag("actor")`}, hizov1.ReasonUnauthenticated},
		"carry":       {&hizov1.Binding{Carry: []string{"actor"}}, hizov1.ReasonUnauthenticated},
		"less time":   {&hizov1.Binding{MaxTtlSeconds: 60}, hizov1.ReasonUnauthenticated},
		"more time":   {&hizov1.Binding{MaxTtlSeconds: 7200}, ""},
		"known claim": {&hizov1.Binding{Condition: `context.claims.hasTag("sub")`}, ""},
	} {
		b := &hizov1.Binding{Name: "ml/main", Issuer: "ci", Workload: "ml/train", Match: match("repository", "org/model")}
		c.bind(b)
		s := c.login(map[string]any{"actor": "mallory"})
		proto.Merge(b, a.binding)
		if c.bind(b); alive(t, s) != a.reason {
			t.Errorf("%s: the login gets %q, want %q", change, alive(t, s), a.reason)
		}
	}
}

// A login does not keep the token that it was made with, so it cannot be checked against a stricter issuer.
func TestStricterIssuerRevokesLogins(t *testing.T) {
	t.Parallel()
	c := startCI(t)
	c.bind(&hizov1.Binding{Name: "ml/main", Issuer: "ci", Workload: "ml/train", Match: match("repository", "org/model")})
	for change, a := range map[string]struct {
		issuer *hizov1.Issuer
		reason string
	}{
		"url":            {&hizov1.Issuer{Url: "https://other.example"}, hizov1.ReasonUnauthenticated},
		"audience":       {&hizov1.Issuer{Audiences: []string{"other"}}, hizov1.ReasonUnauthenticated},
		"algorithm":      {&hizov1.Issuer{Algorithms: []string{"RS256"}}, hizov1.ReasonUnauthenticated},
		"once":           {&hizov1.Issuer{Once: true}, hizov1.ReasonUnauthenticated},
		"less age":       {&hizov1.Issuer{MaxAgeSeconds: 60}, hizov1.ReasonUnauthenticated},
		"more age":       {&hizov1.Issuer{MaxAgeSeconds: 26 * 3600}, ""},
		"more audiences": {&hizov1.Issuer{Audiences: []string{"other", c.audience}}, ""},
		"nothing":        {&hizov1.Issuer{}, ""},
	} {
		i := &hizov1.Issuer{Name: "ci", Url: c.URL, Keys: c.JWKS()}
		c.issuer(i)
		s := c.login(nil)
		proto.Merge(i, a.issuer)
		if c.issuer(i); alive(t, s) != a.reason {
			t.Errorf("%s: the login gets %q, want %q", change, alive(t, s), a.reason)
		}
	}
}
