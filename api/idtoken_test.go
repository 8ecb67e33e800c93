package api_test

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/idtoken"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// idSite is a test fixture with two parts: a cluster in which the pipeline ml/train may get ID
// tokens for the audience "cloud", and a web server for the cluster's OIDC discovery document.
type idSite struct {
	*apitest.Cluster
	t      *testing.T
	job    *apitest.Session
	web    *httptest.Server
	served atomic.Pointer[hizov1.IDProvider]
}

func startIDSite(t *testing.T, nodes int) *idSite {
	s := &idSite{t: t}
	s.Cluster = apitest.Start(t, apitest.Options{StableLeader: true, Options: clustertest.Options{Nodes: nodes}})
	s.web = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p := s.served.Load()
		_, _ = io.WriteString(w, map[string]string{
			"/jwks.json": p.GetJwks(), "/.well-known/openid-configuration": p.GetDiscovery(),
		}[r.URL.Path])
	}))
	t.Cleanup(s.web.Close)
	s.Vault("ml")
	s.job = s.Workload("ml/train", "")
	s.pipeline("train")
	must(s.Engineer.IDTokens().PutIDProvider(t.Context(), &hizov1.PutIDProviderRequest{Url: s.web.URL}))
	must(0, s.allow(s.Engineer))
	return s
}

func (s *idSite) pipeline(name string) {
	must(s.Engineer.Pipelines().CreatePipeline(s.t.Context(), &hizov1.CreatePipelineRequest{
		Vault: "ml", Name: name, Identities: []string{name},
	}))
}

func (s *idSite) allow(who *apitest.Session) error {
	_, err := who.IDTokens().SetIDAudience(s.t.Context(), &hizov1.SetIDAudienceRequest{
		Vault: "ml", Pipeline: "train", Audience: "cloud",
	})
	return err
}

// publish publishes the signing keys, and returns their states.
func (s *idSite) publish() string {
	req := &hizov1.PublishIDKeysRequest{}
	s.served.Store(must(s.Engineer.IDTokens().PublishIDKeys(s.t.Context(), req)))
	for _, k := range s.served.Load().Keys {
		req.Written = append(req.Written, k.Id)
	}
	var states []string
	for _, k := range must(s.Engineer.IDTokens().PublishIDKeys(s.t.Context(), req)).Keys {
		states = append(states, k.State)
	}
	return strings.Join(states, " ")
}

func (s *idSite) token(who *apitest.Session, audience string) (string, error) {
	token, _, err := inject.FetchIDToken(s.t.Context(), who.IDTokens(), audience, "test")
	if err != nil {
		return "", err
	}
	return string(token.Reveal()), nil
}

func (s *idSite) rejects(what string, who *apitest.Session, audience, reason string) {
	s.t.Helper()
	if _, err := s.token(who, audience); apitest.Reason(err) != reason {
		s.t.Errorf("%s: got %v, want %s", what, err, reason)
	}
}

// verify verifies a token with a third-party OIDC library that knows only the issuer URL. The
// verifier's clock is advanced by the duration `later`.
func (s *idSite) verify(token, audience string, later time.Duration) (*oidc.IDToken, error) {
	ctx := oidc.ClientContext(s.t.Context(), s.web.Client())
	now := func() time.Time { return time.Now().Add(later) }
	return must(oidc.NewProvider(ctx, s.web.URL)).Verifier(&oidc.Config{ClientID: audience, Now: now}).Verify(ctx,
		token)
}

func TestIDTokensPassRealVerifiers(t *testing.T) {
	t.Parallel()
	s, ctx := startIDSite(t, 3), t.Context()
	s.rejects("before the key is published", s.job, "cloud", hizov1.ReasonNotFound)
	s.publish()
	s.Kill(s.Leader()) // another node signs with the same key
	token := must(s.token(s.job, "cloud"))

	var claims idtoken.Claims
	must(0, must(s.verify(token, "cloud", 9*time.Minute)).Claims(&claims))
	if claims.Subject != "pipeline:ml/train:workload/ml/train" || claims.Vault != "ml" || claims.Pipeline != "ml/train" ||
		claims.Principal != "workload/ml/train" {
		t.Errorf("claims: %+v", claims)
	}
	if _, err := s.verify(token, "other", 0); err == nil {
		t.Error("another audience takes the token")
	}
	if _, err := s.verify(token, "cloud", 10*time.Minute+time.Second); err == nil {
		t.Error("the token lasts more than ten minutes")
	}
	got := must(s.Engineer.Audit().Who(ctx, &hizov1.WhoRequest{Resource: "ml/train", Field: "id-token:cloud"})).Releases
	if len(got) != 1 || !strings.HasPrefix(claims.ID, fmt.Sprint(got[0].Sequence, "-")) {
		t.Errorf("the token %s has the records %v", claims.ID, got)
	}

	other := &ci{Cluster: apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}}), t: t}
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.web.Certificate().Raw})
	other.issuer(&hizov1.Issuer{
		Name: "lab", Url: s.web.URL, Ca: ca, AllowLocal: true, Audiences: []string{"cloud"}, Once: true,
	})
	other.workload("ml/guest")
	other.bind(&hizov1.Binding{Name: "ml/lab", Issuer: "lab", Workload: "ml/guest", Match: match("sub", claims.Subject)})
	for _, token := range []string{token, must(s.token(s.job, "cloud"))} {
		if login, err := other.try(token, ""); err != nil || login.GetPrincipal() != "workload/ml/guest" {
			t.Errorf("login at another cluster as %q: %v", login.GetPrincipal(), err)
		}
	}
}

func TestIDTokensNeedTheirGrant(t *testing.T) {
	t.Parallel()
	s, ctx := startIDSite(t, 1), t.Context()
	s.publish()
	const denied = hizov1.ReasonPermissionDenied
	s.rejects("another audience", s.job, "Cloud", denied)
	s.rejects("an audience that would change the record", s.job, "cloud;x", hizov1.ReasonInvalid)
	s.rejects("a SecurityEngineer", s.Engineer, "cloud", denied)
	outsider := s.Workload("ml/other", "")
	s.rejects("no pipeline", outsider, "cloud", denied)
	s.pipeline("other")
	s.rejects("another pipeline", outsider, "cloud", denied)
	for _, who := range []*apitest.Session{s.job, s.User("olga", "PipelineOwner", "Operator", "Auditor")} {
		_, put := who.IDTokens().PutIDProvider(ctx, &hizov1.PutIDProviderRequest{Url: s.web.URL})
		_, publish := who.IDTokens().PublishIDKeys(ctx, &hizov1.PublishIDKeysRequest{})
		_, rotate := who.IDTokens().RotateIDKey(ctx, &hizov1.RotateIDKeyRequest{})
		_, remove := who.IDTokens().DeleteIDProvider(ctx, &hizov1.DeleteIDProviderRequest{})
		for i, err := range []error{s.allow(who), put, publish, rotate, remove} {
			if apitest.Reason(err) != denied {
				t.Errorf("%s, call %d: %v", who.Principal, i, err)
			}
		}
	}

	for _, publisher := range []string{"ml/train", "ml/other"} {
		must(s.Engineer.IDTokens().PutIDProvider(ctx,
			&hizov1.PutIDProviderRequest{Url: s.web.URL, Publisher: publisher}))
		if _, err := s.job.IDTokens().PublishIDKeys(ctx,
			&hizov1.PublishIDKeysRequest{}); (err == nil) != (publisher == "ml/train") {
			t.Errorf("train publishes, and the publisher is %s: %v", publisher, err)
		}
	}

	must(s.Engineer.Pipelines().DeletePipeline(ctx, &hizov1.DeletePipelineRequest{Vault: "ml", Name: "train"}))
	s.pipeline("train")
	s.rejects("a new pipeline with the old name", s.job, "cloud", denied)
	must(0, s.allow(s.Engineer))
	must(s.token(s.job, "cloud"))
	must(s.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "stop", Text: `forbid (principal == Hizo::Workload::"ml/train", action == Hizo::Action::"open", resource);`,
	}))
	s.rejects("a policy forbids it", s.job, "cloud", denied)

	copied, _ := s.Leader().Store().IDAudiences("ml", "train")
	copied.Pipeline = "other"
	s.store(&copied)
	if _, err := s.token(outsider, "cloud"); err == nil {
		t.Error("audiences that were copied from another pipeline give a token")
	}
	p, _ := s.Leader().Store().IDProvider()
	if _, err := x509.ParsePKCS1PrivateKey(p.Keys[0].Private); err == nil ||
		strings.Contains(s.served.Load().Jwks, `"d"`) {
		t.Error("the private key is readable")
	}
	p.Keys = append(p.Keys, fsm.IDKey{ID: "planted", Public: p.Keys[0].Public})
	s.store(&p)
	if _, err := s.Engineer.IDTokens().PublishIDKeys(ctx, &hizov1.PublishIDKeysRequest{}); err == nil {
		t.Error("a planted key is published")
	}
}

// store commits a command directly, bypassing the API.
func (s *idSite) store(body fsm.Body) {
	s.Must(fsm.Command{
		Principal: "user/olga", Body: body, Audits: []fsm.Audit{{Action: "test", Decision: fsm.Allowed}},
	})
}

// pass simulates the passing of time by moving the signing keys' timestamps back by d. It leaves
// the cluster's clock alone, because advancing it by weeks would also expire tokens, certificates
// and request IDs.
func (s *idSite) pass(d time.Duration) {
	p, _ := s.Leader().Store().IDProvider()
	for i := range p.Keys {
		p.Keys[i].SignsFrom = max(0, p.Keys[i].SignsFrom-d.Milliseconds())
	}
	p.MAC = must(must(s.Leader().Keyring()).MAC(1, p.MACDomain(), p.MACBody()))
	s.store(&p)
}

func TestIDTokenKeyIsPublishedADayBeforeItSigns(t *testing.T) {
	t.Parallel()
	s, ctx := startIDSite(t, 1), t.Context()
	const day = 24 * time.Hour
	var token string
	expect := func(after time.Duration, signer int, states string) {
		t.Helper()
		s.pass(after)
		token = must(s.token(s.job, "cloud"))
		must(s.verify(token, "cloud", 0))
		id := must(jose.ParseSignedCompact(token, []jose.SignatureAlgorithm{jose.RS256})).Signatures[0].Header.KeyID
		if got := s.publish(); got != states || id != s.served.Load().Keys[signer].Id {
			t.Fatalf("keys: %s, and %s signs; want %s, and key %d", got, id, states, signer)
		}
	}
	s.publish()
	expect(29*day, 0, "signing")
	expect(day, 0, "signing waiting")
	expect(day-2*time.Minute, 0, "signing waiting")
	last := token
	expect(2*time.Minute, 1, "retired signing")
	must(s.verify(last, "cloud", 0))
	expect(day, 0, "signing")

	must(s.Engineer.IDTokens().RotateIDKey(ctx, &hizov1.RotateIDKeyRequest{}))
	// Tell the cluster that no key files were written.
	must(s.Engineer.IDTokens().PublishIDKeys(ctx, &hizov1.PublishIDKeysRequest{}))
	expect(3*day, 0, "signing waiting")

	must(s.Engineer.IDTokens().RotateIDKey(ctx, &hizov1.RotateIDKeyRequest{Now: true}))
	s.rejects("after the keys were dropped", s.job, "cloud", hizov1.ReasonNotFound)
	s.publish()
	if _, err := s.verify(token, "cloud", 0); err == nil {
		t.Error("a dropped key still verifies")
	}
	expect(0, 0, "signing")
}

// An ID token signing key is encrypted with the version (generation) of the audit key that was
// current when the signing key was created. It is never re-encrypted, so key rotation must keep
// that version.
func TestIDTokenKeySurvivesKeyRotationAndRestore(t *testing.T) {
	t.Parallel()
	s, ctx := startIDSite(t, 1), t.Context()
	s.publish()
	awaitRoot := func(c *clustertest.Cluster, generation uint32) {
		c.Await("a new root key", func() bool {
			cl, _ := c.Nodes[0].Store().Cluster()
			return cl.RootGeneration == generation && cl.AuditGeneration == generation && !c.Nodes[0].Status().Sealed
		})
	}
	must(s.Engineer.Keys().Rotate(ctx, &hizov1.RotateRequest{Subject: fsm.KeyRoot}))
	awaitRoot(s.Cluster.Cluster, 2)
	s.AwaitReady()
	must(s.verify(must(s.token(s.job, "cloud")), "cloud", 0))

	file, trust := backedUp(t, s.Cluster.Cluster)
	report := must(verifyBackup(file, trust))
	fresh := clustertest.New(t, clustertest.Options{Nodes: 1})
	n := fresh.Nodes[0]
	fresh.Stop(n)
	must(restoreInto(t, n, file, report, seedOf(t, report.Header, s.Shares[:2]...), nil))
	fresh.ID, fresh.Shares = s.ID, s.Shares
	fresh.Restart(n)
	for _, share := range s.Shares[:2] {
		must(fresh.Leader().Keys().SubmitShare(ctx, must(share.Text())))
	}
	awaitRoot(fresh, 3)
	p, _ := n.Store().IDProvider()
	fresh.Await("a token of the restored key", func() bool { // the node may still be switching to its new keyring
		ring, err := n.Keyring()
		if err != nil {
			return false
		}
		token, err := idtoken.Sign(ring, p.Keys[0], idtoken.Claims{
			Issuer: p.URL, Audience: "cloud", Expires: time.Now().Add(time.Hour).Unix(),
		})
		if err == nil {
			must(s.verify(string(token.Reveal()), "cloud", 0))
		}
		return err == nil && ring.VerifyMAC(1, p.MACDomain(), p.MACBody(), p.MAC) == nil
	})
}
