package web

import (
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/web/internal/frame"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/fsm"
)

// webSession logs in through the web UI, and returns the stored token. The visit function acts as
// the user at the provider, and returns the callback URL.
func (s *ssoSite) webSession(t *testing.T, visit func(address string) string) fsm.Token {
	start, _ := s.get(t, s.origin+"/sso/start")
	done, page := s.get(t, visit(start.Header.Get("Location")), start.Cookies()...)
	i := slices.IndexFunc(done.Cookies(), func(c *http.Cookie) bool { return c.Name == s.session.Name })
	if i < 0 {
		t.Fatal(page)
	}
	text, err := auth.ParseToken(auth.AccessToken, done.Cookies()[i].Value)
	s.check(err)
	hash := text.Hash()
	session, _ := s.Leader().Store().Token(hash[:])
	return session
}

func TestWebSessionHasGroups(t *testing.T) {
	s, idp := startSSOSite(t), issuertest.NewProvider(t)
	s.put(t, &hizov1.PutProviderRequest{Provider: &hizov1.SSOProvider{
		Url: idp.URL, ClientId: issuertest.ClientID, Ca: idp.CA,
		Scopes: []string{"groups"}, GroupsClaim: "groups", Admit: []string{"/ml"},
	}})
	session := s.webSession(t, func(address string) string {
		u, err := url.Parse(address)
		s.check(err)
		contains(t, "scope", u.Query().Get("scope"), "openid groups profile")
		idp.ReplyToken(object{
			"sub": "e", "nonce": u.Query().Get("nonce"), "preferred_username": "erin", "groups": []string{"/ml", "b"},
		})
		return s.origin + "/sso/callback?code=c&state=" + u.Query().Get("state")
	})
	contains(t, "user", session.Principal, "user/erin-")
	lasts := time.Duration(session.MaxExpires-session.Issued) * time.Millisecond
	if !slices.Equal(session.Groups, []string{"/ml", "b"}) || lasts > 8*time.Hour {
		t.Errorf("the session has the groups %q for %v", session.Groups, lasts)
	}
}

// testKeycloakGroups is a subtest of TestKeycloak. The groups come from an optional client scope,
// so that Keycloak sends them only on request.
func testKeycloakGroups(t *testing.T, keycloak *servertest.Keycloak) {
	realm, s, ctx := keycloak.Realm(t), startSSOSite(t), t.Context()
	keycloak.Do(t, "PUT", realm.Admin, object{"oauth2DevicePollingInterval": 1})
	keycloak.Do(t, "POST", realm.Admin+"/partialImport", object{"groups": []object{
		{"name": "ml", "path": "/ml", "subGroups": []object{{"name": "vision", "path": "/ml/vision"}}},
		{"name": "ML Staff", "path": "/ML Staff"},
	}})
	keycloak.Do(t, "POST", realm.Admin+"/client-scopes", object{
		"name": "groups", "protocol": "openid-connect", "protocolMappers": []object{{
			"name": "groups", "protocol": "openid-connect", "protocolMapper": "oidc-group-membership-mapper",
			"config": object{"claim.name": "groups", "full.path": "true", "id.token.claim": "true"},
		}},
	})
	realm.Client(t, object{
		"clientId": "hizo", "publicClient": true, "redirectUris": []string{s.origin + "/sso/callback"},
		"attributes":          object{"oauth2.device.authorization.grant.enabled": true},
		"defaultClientScopes": []string{"basic"}, "optionalClientScopes": []string{"profile", "groups"},
	})
	realm.User(t, "erin", "/ML Staff", "/ml/vision")
	realm.User(t, "otto", "/ml")
	realm.User(t, "nina")
	put := func(scopes ...string) string {
		return s.put(t, &hizov1.PutProviderRequest{Provider: &hizov1.SSOProvider{
			Url: realm.URL, ClientId: "hizo", Ca: []byte(keycloak.CA), DeviceCode: true,
			Scopes: scopes, GroupsClaim: "groups", Admit: []string{"/ML Staff"},
		}})
	}
	login := func(user string) (*apitest.Session, string) {
		sso := s.Client().SSO()
		d, err := sso.BeginDevice(ctx, &hizov1.BeginSSORequest{})
		s.check(err)
		realm.Visit(t, d.GetUrl(), d.GetUserCode(), user, true)
		for {
			got, err := sso.LoginDevice(ctx, &hizov1.LoginDeviceRequest{Ticket: d.GetTicket()})
			if err != nil {
				return nil, frame.ErrorMessage(err)
			}
			if got.GetLogin() != nil {
				return s.As(got.GetLogin()), got.GetLogin().GetPrincipal()
			}
			s.skip(realm, time.Duration(got.GetWaitMs())*time.Millisecond)
		}
	}
	contains(t, "an unknown scope", put("group"), "invalid_scope")
	contains(t, "put", put())
	_, result := login("erin")
	contains(t, "without the scope", result, "has sent no groups", "--scope")
	contains(t, "put", put("groups"))
	for user, want := range map[string]string{"otto": "in no admitted group", "nina": "has sent no groups"} {
		_, result = login(user)
		contains(t, user, result, want)
	}

	// Erin's first login is in the browser. It must create a new user, instead of logging in as the
	// existing user erin.
	session := s.webSession(t, func(address string) string { return realm.Visit(t, address, "", "erin", true) })
	erin, principal := login("erin")
	contains(t, "device", principal, "user/erin-")
	if session.Principal != principal || !slices.Equal(session.Groups, []string{"/ML Staff", "/ml/vision"}) {
		t.Fatalf("the web session of %s has the groups %q", session.Principal, session.Groups)
	}

	const group = "group//ml/vision"
	s.Vault("vision")
	s.Grant("PipelineOwner", group, "vision")
	s.Grant("Writer", group, "vision")
	_, err := erin.Secrets().Put(ctx, &hizov1.PutRequest{
		Vault: "vision", Path: "db", Fields: map[string][]byte{"a": {'x'}},
	})
	s.check(err)
	_, err = erin.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{Vault: "vision", Name: "dev"})
	s.check(err)
	_, err = s.Engineer.Pipelines().SetVariables(ctx, &hizov1.SetVariablesRequest{
		Vault: "vision", Name: "dev", Set: []*hizov1.PipelineVariable{{Name: "A", Reference: "hizo://vision/db#a"}},
	})
	s.check(err)
	for _, allowed := range []bool{true, false} {
		_, err = s.Engineer.Pipelines().SetUsers(ctx,
			&hizov1.SetUsersRequest{Vault: "vision", Name: "dev", Users: []string{group}, Remove: !allowed})
		s.check(err)
		got, err := inject.Fetch(metadata.AppendToOutgoingContext(ctx, hizov1.MetaPipeline, "vision/dev"),
			erin.Secrets(), inject.Request{Pipeline: true})
		if (err == nil) != allowed || allowed && string(got.Variables[0].Value.Reveal()) != "x" {
			t.Errorf("allowed: %t, but the run got %v", allowed, err)
		}
	}
	_, err = erin.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "vision", Path: "db", Reason: "test"})
	contains(t, "reveal", apitest.Reason(err), hizov1.ReasonPermissionDenied)
	who, err := s.Engineer.Audit().Who(ctx, &hizov1.WhoRequest{Resource: "vision/db"})
	s.check(err)
	contains(t, "audit", who.String(), principal, "as pipeline vision/dev via "+group+": field a")
}
