package vaultapi_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/transport/limit"
)

const lookup = "GET auth/token/lookup-self"

func TestPasswordLoginAndItsToken(t *testing.T) {
	t.Parallel()
	c, alice := start(t, apitest.Options{Limits: api.Limits{Rates: ratelimit.Config{
		Self: limit.Rate{Every: time.Minute, Burst: 20},
	}}})
	anonymous := alice.as("")
	anonymous.want(`PUT auth/userpass/login/alice {"password":"wrong"}`, 400, "login failed")
	login := anonymous.want(`POST auth/userpass/login/alice {"password":"`+apitest.Password+`"}`, 200, `"data":null`,
		`"SecurityEngineer"`).Auth
	if login.Accessor == "" || strings.Contains(login.Token, login.Accessor) ||
		!recorded(t, c, "login", "allowed", "") {
		t.Errorf("the login has the accessor %q, or is not audited", login.Accessor)
	}
	session := alice.as(login.Token)
	session.want(lookup, 200, `"id":"`+login.Token, `"accessor":"`+login.Accessor, `"type":"service"`,
		`"creation_ttl":3600`, `"ttl":3`, `"expire_time":"2`)
	for body, want := range map[string]int{
		"": 3600, "null": 3600, `{"increment":600}`: 600, `{"increment":"2h"}`: 7200, `{"increment":"32d"}`: 86400,
	} {
		if got := session.want("PUT auth/token/renew-self "+body, 200, login.Token).Auth.Seconds; got > want ||
			got < want-60 {
			t.Errorf("renewal with %q lasts %d s, want %d", body, got, want)
		}
	}
	session.want("POST auth/token/revoke-self {}", 204)
	session.want(lookup, 403, "permission denied")

	bob := alice.as(c.User("bob").Token)
	for range 21 {
		alice.want(lookup, 200) // Airflow looks up its token before each read
		bob.try(lookup)
	}
	if bob.want(lookup, 429).header.Get("Retry-After") == "" {
		t.Error("429 without Retry-After")
	}
}

func TestWorkloadLogins(t *testing.T) {
	t.Parallel()
	c, alice := start(t, apitest.Options{})
	ctx, anonymous, identities := t.Context(), alice.as(""), c.Engineer.Identities()
	c.Vault("ml")
	must(identities.CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: "ml/train"}))

	var tokens []string
	for _, uses := range []uint32{1, 3} {
		id := must(identities.CreateSecretID(ctx,
			&hizov1.CreateSecretIDRequest{Workload: "ml/train", Uses: uses})).GetSecretId()
		anonymous.want(`PUT auth/approle/login {"role_id":"ml/other","secret_id":"`+id+`"}`, 400,
			"invalid role or secret ID")
		login := `PUT auth/approle/login {"role_id":"ml/train","secret_id":"` + id + `"}`
		for range uses {
			tokens = append(tokens, anonymous.want(login, 200, `"policies":["workload"]`).Auth.Token)
		}
		anonymous.want(login, 400, "--uses")
	}
	for _, token := range tokens {
		anonymous.as(token).want(lookup, 200, "auth/approle/login")
	}
	for _, grant := range must(identities.ListGrants(ctx, &hizov1.ListGrantsRequest{Principal: "alice"})).GetGrants() {
		if strings.Contains(grant.GetAllows(), "3 of 3") {
			must(identities.RevokeGrant(ctx, &hizov1.RevokeGrantRequest{User: "alice", Grant: grant.GetName()}))
		}
	}
	anonymous.as(tokens[0]).want(lookup, 200)
	for _, token := range tokens[1:] { // these tokens came from the secret ID that was just revoked
		anonymous.as(token).want(lookup, 403)
	}

	ci, audience := issuertest.New(t), fmt.Sprintf("%s%x", hizov1.AudiencePrefix, c.ID)
	must(c.Engineer.Issuers().PutIssuer(ctx, &hizov1.PutIssuerRequest{
		Issuer: &hizov1.Issuer{Name: "ci", Url: ci.URL, Keys: ci.JWKS()},
	}))
	must(c.Engineer.Issuers().PutBinding(ctx, &hizov1.PutBindingRequest{Binding: &hizov1.Binding{
		Name: "ml/main", Issuer: "ci", Workload: "ml/train",
		Match: []*hizov1.Claim{{Name: "repository", Value: "org/model"}, {Name: "ref", Value: "refs/heads/main"}},
	}}))
	for mount, role := range map[string]string{"jwt": `"ml/train"`, "kubernetes": `""`, "gitlab": "null"} {
		const login = `PUT auth/%s/login {"role":%s,"jwt":%q}`
		anonymous.want(fmt.Sprintf(login, mount, role, ci.GitHub(audience, nil)), 200, `"role":"ml/train"`)
		anonymous.want(fmt.Sprintf(login, mount, role, ci.GitHub("another audience", nil)), 400)
		anonymous.want(fmt.Sprintf(login, mount, `"ml/other"`, ci.GitHub(audience, nil)), 400)
	}

	down := issuertest.New(t)
	down.SetHandler(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	must(c.Engineer.Issuers().PutIssuer(ctx, &hizov1.PutIssuerRequest{
		Issuer: &hizov1.Issuer{Name: "down", Url: down.URL},
	}))
	for _, mount := range []string{"jwt", "kubernetes"} {
		anonymous.want(fmt.Sprintf(`PUT auth/%s/login {"jwt":%q}`, mount, down.GitHub(audience, nil)), 503,
			"was not checked")
	}
}

func TestCertificateLoginAndATokenInTheBody(t *testing.T) {
	t.Parallel()
	c, alice := start(t, apitest.Options{})
	c.User("bob")
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	leaf, _ := pem.Decode(must(c.Engineer.Identities().IssueCertificate(t.Context(), &hizov1.IssueCertificateRequest{
		Principal: "user/bob", Csr: must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)),
	})).GetChainPem())
	bob := alice.as("")
	bob.want("PUT auth/cert/login", 400)
	mutual := alice.client.Transport.(*http.Transport).Clone()
	defer mutual.CloseIdleConnections()
	mutual.TLSClientConfig.Certificates = []tls.Certificate{{Certificate: [][]byte{leaf.Bytes}, PrivateKey: key}}
	bob.client = &http.Client{Transport: mutual}
	token := bob.want(`PUT auth/cert/login {"name":"any"}`, 200, `"username":"bob"`).Auth.Token

	bob.as(token).want(lookup, 200, "auth/cert/login")
	other := c.Login("bob").Token
	body := `{"token":"` + other + `"}`
	alice.as("").want("PUT auth/token/lookup "+body, 403)
	alice.want("PUT auth/token/lookup "+body, 200, `"id":"`+other, `"username":"bob"`)
	alice.want("PUT auth/token/renew "+body, 200, other, `"username":"bob"`)
	alice.want("PUT auth/token/revoke {}", 400)
	alice.want("PUT auth/token/revoke "+body, 204)
	alice.want("PUT auth/token/lookup "+body, 403)
	alice.want(lookup, 200)
}
