package vaultapi_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/api/vaultapi"
	"github.com/hizo/hizo/transport/limit"
)

// scope says whose objects a route can reach.
type scope int

const (
	public  scope = iota + 1 // those of no vault, without a login
	self                     // the caller's own login, or one whose credential the request contains
	inVault                  // those of the vault that the request names, or of the caller's vaults
)

// routeScopes declares every route, with a valid request. In a request, {v} is a vault, {s} is one of
// its secrets, and {id}, {jwt} and {token} are the credentials of the sender's own team.
var routeScopes = map[string]struct {
	scope scope
	line  string
}{
	"sys/health": {public, "GET sys/health"}, "sys/seal-status": {public, "GET sys/seal-status"},
	"sys/leader": {public, "GET sys/leader"}, "sys/init": {public, "GET sys/init"},

	"auth/userpass":          {self, `POST auth/userpass/login/lena {"password":"` + apitest.Password + `"}`},
	"auth/cert":              {self, "POST auth/cert/login"},
	"auth/token/lookup-self": {self, "GET auth/token/lookup-self"},
	"auth/token/renew-self":  {self, "POST auth/token/renew-self"},
	"auth/token/revoke-self": {self, "POST auth/token/revoke-self"},
	"auth/token/lookup":      {self, `POST auth/token/lookup {"token":"{token}"}`},
	"auth/token/renew":       {self, `POST auth/token/renew {"token":"{token}"}`},
	"auth/token/revoke":      {self, `POST auth/token/revoke {"token":"{token}"}`},

	"auth/approle":               {inVault, `POST auth/approle/login {"role_id":"{v}/job","secret_id":"{id}"}`},
	"auth/jwt":                   {inVault, `POST auth/kubernetes/login {"role":"{v}/job","jwt":"{jwt}"}`},
	"GET sys/mounts":             {inVault, "GET sys/mounts"},
	"sys/internal/ui/mounts/":    {inVault, "GET sys/internal/ui/mounts/{v}/{s}"},
	"POST sys/capabilities-self": {inVault, `POST sys/capabilities-self {"paths":["{v}/data/{s}","{v}/metadata/"]}`},
	"GET config":                 {inVault, "GET {v}/config"},
	"POST config":                {inVault, "POST {v}/config {}"},
	"GET v1":                     {inVault, "GET {v}/{s}"},
	"LIST v1":                    {inVault, "LIST {v}/{s}"},
	"GET data":                   {inVault, "GET {v}/data/{s}?version=1"},
	"POST data":                  {inVault, `POST {v}/data/{s} {"data":{"k":"w"},"options":{"cas":1}}`},
	"PATCH data":                 {inVault, `PATCH {v}/data/{s} {"data":{"k":{"a":1}}}`},
	"DELETE data":                {inVault, "DELETE {v}/data/{s}"},
	"POST delete":                {inVault, `POST {v}/delete/{s} {"versions":[1]}`},
	"POST undelete":              {inVault, `POST {v}/undelete/{s} {"versions":[1]}`},
	"POST destroy":               {inVault, `POST {v}/destroy/{s} {"versions":[1]}`},
	"GET metadata":               {inVault, "GET {v}/metadata/{s}"},
	"LIST metadata":              {inVault, "LIST {v}/metadata/{s}"},
	"POST metadata":              {inVault, `POST {v}/metadata/{s} {"custom_metadata":{"a":"b"}}`},
	"PATCH metadata":             {inVault, `PATCH {v}/metadata/{s} {"custom_metadata":{"a":"b"}}`},
	"DELETE metadata":            {inVault, "DELETE {v}/metadata/{s}"},
}

// varying matches the parts of a response that differ between equal requests.
var varying = regexp.MustCompile(`"(request_id|server_time_utc)":[^,}]*`)

func TestEveryRouteKeepsToItsScope(t *testing.T) {
	t.Parallel()
	routes := slices.Sorted(slices.Values(vaultapi.Routes()))
	if declared := slices.Sorted(maps.Keys(routeScopes)); !slices.Equal(routes, declared) {
		t.Fatalf("every route needs a scope:\n  routes: %q\ndeclared: %q", routes, declared)
	}
	wide := limit.Rate{Every: 1, Burst: 1 << 20}
	c, alice := start(t, apitest.Options{Limits: api.Limits{Rates: ratelimit.Config{Self: wide}}})
	alice = alice.with("Content-Type", "application/merge-patch+json")
	ctx, ci := t.Context(), issuertest.New(t)
	must(c.Engineer.Issuers().PutIssuer(ctx, &hizov1.PutIssuerRequest{
		Issuer: &hizov1.Issuer{Name: "ci", Url: ci.URL, Keys: ci.JWKS()},
	}))
	secretOf := func(route string) string { return fmt.Sprint("s", slices.Index(routes, route)) }
	// fill gives a team's vault a workload with a binding, and secrets for each route.
	fill := func(vault, repository string) *apitest.Session {
		job := c.Workload(vault+"/job", "")
		must(c.Engineer.Issuers().PutBinding(ctx, &hizov1.PutBindingRequest{Binding: &hizov1.Binding{
			Name: vault + "/main", Issuer: "ci", Workload: vault + "/job",
			Match: []*hizov1.Claim{{Name: "repository", Value: repository}, {Name: "ref", Value: "refs/heads/main"}},
		}}))
		for _, route := range routes {
			if line := routeScopes[route].line; strings.Contains(line, "{s}") {
				c.Put(vault, secretOf(route), "k", "v")
				c.Put(vault, secretOf(route)+"/below", "k", "v")
			}
		}
		return job
	}
	lena := c.Team("mine", "lena")
	job := fill("mine", "org/model")
	for _, vault := range []string{"mine", "theirs"} {
		must(c.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: vault, Text: `permit (
			principal is Hizo::Workload,
			action in [Hizo::Action::"inject", Hizo::Action::"list", Hizo::Action::"versions", Hizo::Action::"delete",
			Hizo::Action::"destroy"], resource in Hizo::Vault::"` + vault + `");`}))
	}
	c.Grant("Writer", "workload/mine/job", "mine")
	owner := c.User("owen")
	c.Grant("PipelineOwner", "owen", "mine")
	id := must(lena.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: "mine/job", Uses: 100}))
	jwt := ci.GitHub(fmt.Sprintf("%s%x", hizov1.AudiencePrefix, c.ID), nil)
	request := func(line, vault, secret string) string {
		return strings.NewReplacer("{v}", vault, "{s}", secret, "{id}", id.GetSecretId(), "{jwt}", jwt).Replace(line)
	}

	// foreign sends requests that name the other team's objects, as each member of this team. It
	// returns the responses.
	foreign := func() map[string]string {
		responses := map[string]string{}
		for route, r := range routeScopes {
			if r.scope == self {
				continue
			}
			s := secretOf(route)
			lines := []string{
				request(r.line, "theirs", s), request(r.line, "theirs", "x/data/db"),
				// a mount with a slash makes the server look for a secret with the literal path
				request(strings.Replace(r.line, "{v}/", "{v}/x/", 1), "theirs", "db"),
				request(strings.NewReplacer("/{s}", "", "{v}/job", "{v}").Replace(r.line), "theirs", ""),
			}
			for _, who := range []*apitest.Session{lena, job, owner} {
				for _, line := range slices.Compact(slices.Sorted(slices.Values(lines))) {
					got := alice.as(who.Token).try(line)
					responses[who.Principal+": "+line] = fmt.Sprint(got.status, " ", varying.ReplaceAllString(got.text, ""))
					named := strings.Contains(line, "theirs") && !strings.Contains(line, "capabilities")
					if got.status == 0 || got.status == 429 || named && got.status < 400 {
						t.Errorf("%s: %.100s: %d %s", who.Principal, line, got.status, got.text)
					}
				}
			}
		}
		return responses
	}
	absent := foreign()
	c.Team("theirs", "theo")
	fill("theirs", "org/other")
	for _, path := range []string{"db", "config", "x/db", "x/data/db", "x/metadata/db", "x/metadata/db/a", "x/delete/db"} {
		c.Put("theirs", path, "k", "v")
	}
	state := func() (text string) {
		store := c.Leader().Store()
		for _, s := range store.Secrets("theirs", "", "", 1000) {
			metadata, _ := store.Metadata("theirs", s.Path)
			text += fmt.Sprintln(s, metadata)
		}
		return text
	}
	before := state()
	for line, got := range foreign() {
		if got != absent[line] {
			t.Errorf("%.150s\n present: %s\n  absent: %s", line, got, absent[line])
		}
	}
	if state() != before {
		t.Error("the other team's secrets have changed")
	}

	// Check that each request is well-formed: it must succeed when it names the team's own objects.
	for route, r := range routeScopes {
		as, line := alice.as(lena.Token), request(r.line, "mine", secretOf(route))
		switch {
		case route == "auth/cert": // TestCertificateLoginAndATokenInTheBody sends a certificate
			continue
		case r.scope == public:
			as.token = ""
		case r.scope == self:
			as.token = c.Login("lena").Token
			line = strings.ReplaceAll(line, "{token}", as.token)
		}
		if got := as.try(line); got.status != 200 && got.status != 204 || strings.Contains(got.text, "theirs") ||
			strings.Contains(got.text, `"deny"`) {
			t.Errorf("%.100s: %d %s", line, got.status, got.text)
		}
	}
}

func TestPath15_SysMountsShowsOnlyOwnVaults(t *testing.T) {
	t.Parallel()
	c, alice := start(t, apitest.Options{Limits: api.Limits{ListPage: 1}})
	lena := alice.as(c.Team("a", "lena").Token)
	c.Team("b", "bob")
	c.Share("hizo://b", "a")
	c.Vault("c")
	c.Grant("Writer", "lena", "c")
	var mounts struct{ Data map[string]any }
	text := lena.want("GET sys/mounts", 200).text
	if err := json.Unmarshal([]byte(text), &mounts); err != nil || strings.Contains(text, `"b/"`) ||
		!slices.Equal(slices.Sorted(maps.Keys(mounts.Data)), []string{"a/", "c/"}) {
		t.Errorf("%v in %s", err, text)
	}
}

func TestRolesInAVault(t *testing.T) {
	t.Parallel()
	c, alice := start(t, apitest.Options{Limits: api.Limits{Rates: ratelimit.Config{
		Self: limit.Rate{Every: time.Minute, Burst: 20},
	}}})
	lena, writer := alice.as(c.Team("a", "lena").Token), alice.as(c.Workload("a/writer", "").Token)
	must(c.Engineer.Identities().GrantRole(t.Context(),
		&hizov1.RoleRequest{Role: "Writer", Name: "workload/a/writer", Vault: "a", Path: "keys"}))
	for range 21 { // more than the rate limit for calls that need no permission
		lena.want(lookup, 200, `"policies":["SecurityEngineer:a"]`)
		writer.want(lookup, 200, `"policies":["Writer:a/keys"]`)
	}
	c.Put("a", "other", "k", "v")
	writer.want("GET sys/internal/ui/mounts/a", 200)
	writer.want("POST a/config {}", 204)
	writer.want(`POST a/data/keys/k {"data":{"k":"v"}}`, 200)
	writer.want(`POST a/data/other {"data":{"k":"v"}}`, 403)
	writer.want("GET a/data/keys/k", 403)
	writer.want("LIST a/metadata", 200, `{"keys":["keys/"]}`)
	writer.want(`POST sys/capabilities-self {"paths":["a/data/keys/k","a/metadata/keys/","a/metadata/other/"]}`, 200,
		`"data":{"a/data/keys/k":["create","patch","update"],"a/metadata/keys/":["list"],"a/metadata/other/":["deny"]}`)

	// A single shared secret is reachable, and nothing else in its vault is.
	job := alice.as(c.Workload("b/job", `permit (principal == Hizo::Workload::"b/job", action == Hizo::Action::"versions",
		resource in Hizo::Vault::"a");`).Token)
	job.want("GET sys/internal/ui/mounts/a", 403)
	c.Share("hizo://a/keys/k", "b")
	job.want("GET sys/internal/ui/mounts/a", 200)
	job.want("GET a/metadata/keys/k", 200)
	job.want("GET a/metadata/other", 403)
}
