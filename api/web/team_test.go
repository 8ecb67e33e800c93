package web

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/passkey/passkeytest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/fsm"
)

// routeScope classifies a route by the kind of role that authorizes it.
type routeScope int

const (
	scopePublic  routeScope = iota // no login is needed, and no object in a vault is involved
	scopeSelf                      // open to every user; shows only what their roles allow
	scopeVault                     // the roles in the vault of the named objects count
	scopeCluster                   // only cluster-wide roles count
)

// routeCase is a valid request for a route. In its query or form, each @ stands for a vault.
type routeCase struct {
	scope routeScope
	form  string
}

// routeCases must have an entry for every route, except the static files.
var routeCases = map[string][]routeCase{
	"/":                 {{scopePublic, ""}},
	"GET /login":        {{scopePublic, ""}},
	"POST /login":       {{scopePublic, ""}},
	"POST /logout":      {{scopePublic, ""}},
	"GET /link":         {{scopePublic, ""}},
	"POST /link":        {{scopePublic, ""}},
	"GET /sso/start":    {{scopePublic, ""}},
	"GET /sso/callback": {{scopePublic, ""}},
	"GET /sso/onward":   {{scopePublic, ""}},
	"POST /sso/bind":    {{scopePublic, ""}},

	"GET /{$}":             {{scopeSelf, ""}},
	"GET /find":            {{scopeSelf, ""}, {scopeSelf, "q=@/"}, {scopeSelf, "after=secret:@/"}},
	"GET /account":         {{scopeSelf, ""}, {scopeCluster, "user=bob"}},
	"POST /account/revoke": {{scopeSelf, "passkey-id=none"}, {scopeCluster, "user=bob&passkey-id=none"}},
	"POST /link/passkey":   {{scopeSelf, "code=none"}},

	"GET /secret":          {{scopeVault, "name=@/db"}},
	"POST /secret/reveal":  {{scopeVault, "name=@/db&field=password"}},
	"POST /secret/set":     {{scopeVault, "name=@/key&field=password&value=new"}},
	"POST /secret/rotate":  {{scopeVault, "name=@/db"}},
	"POST /secret/pause":   {{scopeVault, "name=@/db"}},
	"POST /secret/resume":  {{scopeVault, "name=@/db"}},
	"POST /secret/preview": {{scopeVault, "name=@/db&version=1&change=Delete"}},
	"POST /secret/version": {{scopeVault, "name=@/key&version=1&change=Delete"}},
	"POST /secret/grant":   {{scopeVault, "name=@/db&pipeline=@/train&variable=A&field=password"}},
	"POST /secret/take": {
		{scopeVault, "name=a/db&kind=pipeline&by=@/train&variables=DB"},
		{scopeVault, "name=a/db&kind=share&shared=hizo://@/db&by=c"},
		{scopeVault, "name=a/db&kind=role&by=Writer&principal=workload/@/job&vault=@&path=db"},
		{scopeCluster, "name=a/db&kind=role&by=SecurityEngineer&principal=user/bob"},
		{scopeCluster, "name=a/db&kind=policy&by=any"},
	},
	"POST /secret/draft":     {{scopeCluster, "name=a/db&policy=p&text=" + url.QueryEscape(anyPolicy)}},
	"POST /secret/policy":    {{scopeCluster, "name=a/db&policy=p&text=" + url.QueryEscape(anyPolicy)}},
	"GET /pipeline":          {{scopeVault, "name=@/train"}, {scopeSelf, "name=a/train&ask=hizo://@/db%23password"}},
	"POST /pipeline/declare": {{scopeVault, "name=@/train&variable=B"}},
	"POST /pipeline/grant":   {{scopeVault, "name=@/train&variable=C&reference=hizo://@/db%23password"}},
	"POST /pipeline/allow":   {{scopeVault, "name=@/train&user=user/bob"}},
	"GET /identity":          {{scopeVault, "name=workload/@/job"}, {scopeCluster, "name=user/bob"}},
	"POST /identity/stop":    {{scopeVault, "name=workload/@/job&rotate=@/db"}, {scopeCluster, "name=user/bob"}},

	"GET /log":              {{scopeCluster, "resource=@/db"}},
	"GET /log/record":       {{scopeCluster, "sequence=1"}},
	"GET /log/export":       {{scopeCluster, ""}},
	"GET /log/checkpoint":   {{scopeCluster, ""}},
	"GET /log/proof":        {{scopeCluster, "sequence=1"}},
	"GET /cluster":          {{scopeCluster, ""}},
	"POST /cluster/lead":    {{scopeCluster, "node=n1"}},
	"POST /cluster/join":    {{scopeCluster, "node=n2&fingerprint=" + strings.Repeat("0", 64)}},
	"POST /cluster/approve": {{scopeCluster, "node=n2&fingerprint=" + strings.Repeat("0", 64)}},
	"POST /cluster/member":  {{scopeCluster, "node=n1&change=quarantine"}},
	"POST /cluster/backup":  {{scopeCluster, ""}},
	"POST /cluster/seal":    {{scopeCluster, "cluster=CLUSTER"}},
}

const anyPolicy = `permit (principal is Hizo::Workload, action == Hizo::Action::"inject", resource);`

func TestEveryRouteHasAScope(t *testing.T) {
	patterns := slices.DeleteFunc(New(nil, Options{}).(*handler).patterns, func(pattern string) bool {
		return strings.HasPrefix(pattern, "GET /assets/")
	})
	if slices.Sort(patterns); !slices.Equal(patterns, slices.Sorted(maps.Keys(routeCases))) {
		t.Errorf("the routes are %q, and routeCases has %q", patterns, slices.Sorted(maps.Keys(routeCases)))
	}
	registrations := 0
	for _, file := range ok(filepath.Glob("*.go")) {
		if !strings.HasSuffix(file, "_test.go") {
			registrations += strings.Count(string(ok(os.ReadFile(file))), "mux.Handle")
		}
	}
	if registrations != 1 {
		t.Error("register routes only through handler.handle, which records them")
	}
}

func ok[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// member is a user's browser, with a session and a passkey.
type member struct {
	*site
	name    string
	session *http.Cookie
	key     *passkeytest.Key
}

func startTeams(t *testing.T) *site {
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{"generated": generated.New()}})
	backups := ok(scheduler.New(scheduler.Config{Destination: ok(backup.OpenDir(t.TempDir()))}))
	s := startSite(t, nil, func(c *api.Config) {
		c.Rotations, c.Backups = rotations, nodeBackups{backups, c.Node.(*cluster.Node)}
	})
	s.Team("a", "lena")
	s.Team("b", "bert")
	s.Vault("c")
	for user, role := range map[string]string{"olga": "PipelineOwner", "will": "Writer"} {
		s.User(user)
		s.Grant(role, user, "a")
	}
	s.populate("a")
	return s
}

type nodeBackups struct {
	*scheduler.Scheduler
	node *cluster.Node
}

func (b nodeBackups) Create(ctx context.Context) (fsm.Backup, error) {
	return b.Scheduler.Create(ctx, b.node)
}

// populate creates the objects that routeCases names.
func (s *site) populate(vault string) {
	ctx, admin := s.T.Context(), s.Engineer
	s.Put(vault, "db", "password", "canary-value")
	s.Put(vault, "key", "password", "canary-value")
	s.Workload(vault+"/job", "")
	s.Share("hizo://"+vault+"/db", "c")
	ok(admin.Identities().GrantRole(ctx,
		&hizov1.RoleRequest{Role: "Writer", Name: "workload/" + vault + "/job", Vault: vault, Path: "db"}))
	ok(admin.Pipelines().CreatePipeline(ctx,
		&hizov1.CreatePipelineRequest{Vault: vault, Name: "train", Identities: []string{"job"}}))
	ok(admin.Pipelines().SetVariables(ctx, &hizov1.SetVariablesRequest{
		Vault: vault, Name: "train",
		Set: []*hizov1.PipelineVariable{{Name: "DB", Reference: "hizo://" + vault + "/db#password"}},
	}))
	ok(admin.Rotations().Set(ctx, &hizov1.SetRotationRequest{
		Vault: vault, Path: "db", Target: "generated", Options: map[string]string{"field": "password"}, EverySeconds: 86400,
	}))
	ok(admin.Rotations().Pause(ctx, &hizov1.RotationRequest{Vault: vault, Path: "db"})) // so that it needs attention
}

// logIn returns the browser of a user who has no passkey yet.
func (s *site) logIn(user string) *member {
	login := ok(s.browser.PostForm(s.origin+"/login", url.Values{
		"user": {user}, "password": {apitest.Password}, requestField: {client.NewRequestID()},
	}))
	login.Body.Close()
	return &member{site: s, name: user, session: login.Cookies()[0], key: passkeytest.New(s.T, s.origin)}
}

func (m *member) enroll() *member {
	code := auth.NewToken(auth.LinkCode)
	hash := code.Hash()
	ok(m.Engineer.Passkeys().CreateLink(m.T.Context(),
		&hizov1.CreateLinkRequest{User: m.name, CodeHash: hash[:], Passkey: true}))
	if got := m.submit("/link/passkey", "code="+code.Reveal()); got.Problem != "" {
		m.T.Fatal(got.Problem)
	}
	return m
}

func (m *member) send(method, path, accept, body string) string {
	req := ok(http.NewRequestWithContext(m.T.Context(), method, m.origin+path, strings.NewReader(body)))
	req.AddCookie(m.session)
	req.Header.Set("Accept", accept)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	got := ok(m.browser.Do(req))
	defer got.Body.Close()
	return fmt.Sprint(got.StatusCode, " ", string(ok(io.ReadAll(got.Body))))
}

func (m *member) view(path string) string { return m.send(http.MethodGet, path, "text/html", "") }

// submit sends a form as the page's script does, and signs it if the server asks for the passkey.
func (m *member) submit(path, form string) (got reply) {
	form += "&reason=test&" + requestField + "=" + client.NewRequestID()
	for range 2 {
		got = reply{}
		m.check(json.Unmarshal([]byte(m.send(http.MethodPost, path, "application/json", form)[len("200 "):]), &got))
		if got.Ceremony == nil {
			break
		}
		options := got.Ceremony.Get
		if options == nil {
			options = got.Ceremony.Create
		}
		form += "&passkey=" + url.QueryEscape(m.key.Respond(string(ok(json.Marshal(options)))))
	}
	return got
}

// varying matches the parts of a response that differ between two equal requests.
var varying = regexp.MustCompile(`(data-now|data-expires|name="request-id" value)="[^"]*"|"(now|expires)":\d+|` +
	`<time.*?</time>|<p class="note good">The passkey is added.*`)

// try sends a request to a route. It returns the response without its varying parts, and whether the
// request was denied.
func (m *member) try(pattern, form string) (response string, denied bool) {
	method, path, _ := strings.Cut(strings.TrimSuffix(pattern, "{$}"), " ")
	if method == http.MethodPost {
		got := m.submit(path, form)
		got.Now, got.Expires = 0, 0
		return fmt.Sprintf("%+v", got), got.Reason == hizov1.ReasonPermissionDenied
	}
	response = m.view(path + "?" + form)
	if denied = strings.HasPrefix(response, "403 "); denied && m.h.screens[path].live {
		response += m.send(method, path+"?"+form, "text/event-stream", "")
	}
	return varying.ReplaceAllString(response, ""), denied
}

// foreignForms returns variants of a form that refer to the other team's vault, b. Each variant
// replaces one @ with b and the rest with a. The last variant replaces every @ with b.
func foreignForms(form string) (forms []string) {
	for i, c := range form {
		if c == '@' {
			forms = append(forms, strings.ReplaceAll(form[:i]+"b"+form[i+1:], "@", "a"))
		}
	}
	return slices.Compact(append(forms, strings.ReplaceAll(form, "@", "b")))
}

// The members of team a get the same response from every route, whether or not the objects of team
// b exist.
func TestRoutesKeepTeamsApart(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	cluster := clusterName(ok(s.Engineer.Cluster().Status(t.Context(), &hizov1.StatusRequest{})))
	team := []*member{s.logIn("lena").enroll(), s.logIn("olga").enroll(), s.logIn("will").enroll()}
	sweep := func(check func(request, response string)) {
		for _, m := range team {
			for pattern, cases := range routeCases {
				for _, c := range cases {
					for _, form := range foreignForms(strings.ReplaceAll(c.form, "CLUSTER", cluster)) {
						if c.scope == scopePublic {
							continue
						}
						response, denied := m.try(pattern, form)
						// Granting a workload a role outside its own vault is invalid for every
						// caller, so accept that error in place of a denial.
						if c.scope != scopeSelf && !denied && !strings.Contains(response, "only in its own vault") {
							t.Errorf("%s: %s %s is not denied: %.300s", m.name, pattern, form, response)
						}
						check(m.name+": "+pattern+" "+form, response)
					}
				}
			}
		}
	}
	absent := map[string]string{}
	sweep(func(request, response string) { absent[request] = response })
	s.populate("b")
	sweep(func(request, response string) {
		if response != absent[request] {
			t.Errorf("%s gave\n%s\nand now gives\n%s", request, absent[request], response)
		}
	})

	// Check that the requests are well-formed: they must succeed when they name the team's own
	// objects.
	for _, pattern := range slices.Sorted(maps.Keys(routeCases)) {
		for _, c := range routeCases[pattern] {
			if c.scope != scopeVault {
				continue
			}
			response, _ := team[0].try(pattern, strings.ReplaceAll(c.form, "@", "a"))
			if !strings.HasPrefix(response, "200 ") && !strings.Contains(response, " Problem: Reason: ") {
				t.Errorf("%s %s: %.500s", pattern, c.form, response)
			}
		}
	}
}

// Each role gets the pages and forms that it can use, and no error in any part of them.
func TestPagesOfEachRole(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	s.User("audrey", "Auditor")
	const secret, pipeline, workload = "/secret?name=a/db", "/pipeline?name=a/train", "/identity?name=workload/a/job"
	access := []string{
		"has the role SecurityEngineer in a", "has the role Writer in a/db", "the vault c",
		"hizo vault share remove hizo://a/db --with c", `href="` + workload, "Who was given it", "Next rotation",
	}
	// A text that begins with ! must be absent.
	for user, pages := range map[string]map[string][]string{
		"lena": {
			"/":     {">Pipelines<", ">Secrets<", ">Identities<", "!>Log<", "!>Cluster<", "The rotation is paused", "a/train"},
			"/find": {">a/db<", ">a/train<", ">workload/a/job<", "!>user/bob<"},
			secret: append(access, `id="reveal"`, `id="set"`, `id="rotate"`, `id="grant"`, `!id="draft"`,
				`name="shared" value="hizo://a/db"`, `name="vault" value="a"><input type="hidden" name="path" value="db"`,
				`!id="take:user/bob`, `!href="/identity?name=user/`),
			pipeline:   {`id="declare"`, `href="` + secret},
			workload:   {"Writer in a/db", "Stop it now", "!Named in policies"},
			"/account": {"SecurityEngineer in a"},
		},
		"olga": {
			"/":      {">Pipelines<", "!>Identities<", "a/train", "!paused"},
			pipeline: {`id="declare"`, `!href="` + secret},
		},
		"will": {
			"/":     {">Secrets<", "!>Pipelines<", "!no role"},
			"/find": {">a/db<", "!a/train"},
			secret:  {`id="set"`, `!id="reveal"`, "!Who can get it", `id="versions"`},
		},
		"audrey": {
			"/":                        {">Pipelines<", ">Secrets<", ">Identities<", ">Log<", ">Cluster<", "paused"},
			"/find":                    {">a/db<", ">a/train<", ">workload/a/job<", ">user/bob<"},
			secret:                     append(slices.Clone(access), `!action="/secret`),
			pipeline:                   {`!action="/pipeline`, `href="` + secret},
			workload:                   {"Writer in a/db", "!Stop it now", "Named in policies"},
			"/identity?name=user/lena": {"SecurityEngineer in a"},
			"/account?user=lena":       {"Passkeys"},
			"/cluster":                 {"Keys and schedules", `!action="/cluster`},
			"/log":                     {"Records"},
		},
	} {
		m := s.logIn(user)
		for path, texts := range pages {
			page := m.view(path)
			for _, text := range append(texts, "200 <!doctype", "!canary-value", `!class="note bad"`) {
				if rest, absent := strings.CutPrefix(text, "!"); strings.Contains(page, rest) == absent {
					t.Errorf("%s at %s: want %s", user, path, text)
				}
			}
		}
	}

	// A role in a vault needs a passkey for the same actions as a cluster-wide role.
	for _, c := range []struct{ user, path, form, without, with string }{
		{"lena", "/secret/reveal", "name=a/db&field=password", "requires a passkey", "canary-value"},
		{"will", "/secret/set", "name=a/key&field=password&value=new", "requires a passkey", "Stored as version 2"},
		{"audrey", "/secret/reveal", "name=a/db&field=password", "permission denied", "permission denied"},
	} {
		m := s.logIn(c.user)
		contains(t, c.user+" without a passkey", fmt.Sprint(m.submit(c.path, c.form)), c.without)
		contains(t, c.user+" with a passkey", fmt.Sprint(m.enroll().submit(c.path, c.form)), c.with)
	}
}
