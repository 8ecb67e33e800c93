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
	"github.com/hizo/hizo/api/web/internal/frame"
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

// routeCases must have an entry for every route and dialog, except the static files. The form of a
// dialog holds its parameters.
var routeCases = merge(accountRoutes, overviewRoutes, secretsRoutes, secretRoutes, rotationsRoutes, pipelinesRoutes,
	accessRoutes, auditRoutes, clusterRoutes)

func merge[V any](parts ...map[string]V) map[string]V {
	all := map[string]V{}
	for _, part := range parts {
		maps.Copy(all, part)
	}
	return all
}

var accountRoutes = map[string][]routeCase{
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

	"GET /account":         {{scopeSelf, ""}, {scopeCluster, "user=bob"}},
	"POST /account/revoke": {{scopeSelf, "passkey-id=none"}, {scopeCluster, "user=bob&passkey-id=none"}},
	"POST /link/passkey":   {{scopeSelf, "code=none"}},

	"DIALOG revoke-passkey": {{scopeSelf, "user=bob&passkey-id=none"}},
	"DIALOG vaults":         {{scopeSelf, ""}},
	"DIALOG new-vault":      {{scopeSelf, ""}},
	"POST /vaults/create":   {{scopeCluster, "name=@"}},
}

const anyPolicy = `permit (principal is Hizo::Workload, action == Hizo::Action::"inject", resource);`

func TestEveryRouteHasAScope(t *testing.T) {
	patterns := slices.DeleteFunc(New(nil, Options{}).(*frame.Handler).Routes(), func(pattern string) bool {
		return strings.HasPrefix(pattern, "GET /assets/")
	})
	if slices.Sort(patterns); !slices.Equal(patterns, slices.Sorted(maps.Keys(routeCases))) {
		t.Errorf("the routes are %q, and routeCases has %q", patterns, slices.Sorted(maps.Keys(routeCases)))
	}
	registrations := 0
	for _, file := range ok(filepath.Glob("internal/*/*.go")) {
		if !strings.HasSuffix(file, "_test.go") {
			registrations += strings.Count(string(ok(os.ReadFile(file))), "mux.Handle")
		}
	}
	if registrations != 1 {
		t.Error("register routes only through Handler.handle, which records them")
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
	s.bind(vault)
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

// addLeaseRole stores the lease role db directly, because the API would test it against its server.
func (s *site) addLeaseRole(vault string) {
	ok(s.Leader().Term().Propose(s.T.Context(), &fsm.LeaseRolePut{Role: fsm.LeaseRole{
		Vault: vault, Name: "db", Revision: [16]byte{vault[0]}, Target: "redis", Server: "db", AdminPath: "admin",
		DefaultTTL: 1000, MaxTTL: 1000, Limit: 1,
	}}, fsm.Audit{Action: "populate", Decision: fsm.Allowed}))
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

// reply is the response that the page's script gets.
type reply struct {
	Message, Problem, Reason, Field, Go, Value string
	Tree                                       jsonText
	Ceremony                                   *struct {
		Get, Create json.RawMessage
		Field       string
	}
}

// jsonText keeps a JSON value as text.
type jsonText string

func (j *jsonText) UnmarshalJSON(b []byte) error {
	*j = jsonText(b)
	return nil
}

// sign returns the form field and the passkey's signature for the ceremony in r.
func (r reply) sign(key *passkeytest.Key) (field, signature string) {
	return r.Ceremony.Field, key.Respond(string(r.Ceremony.Get) + string(r.Ceremony.Create))
}

// submit sends a form as the page's script does, and signs it if the server asks for the passkey.
func (m *member) submit(path, form string) (got reply) {
	form += "&reason=test&" + requestField + "=" + client.NewRequestID()
	for {
		got = reply{}
		m.check(json.Unmarshal([]byte(m.send(http.MethodPost, path, "application/json", form)[len("200 "):]), &got))
		if got.Ceremony == nil || strings.Contains(form, "&"+got.Ceremony.Field+"=") {
			return got
		}
		field, signature := got.sign(m.key)
		form += "&" + field + "=" + url.QueryEscape(signature)
	}
}

// dialog returns the HTML of a dialog. The form holds its parameters.
func (m *member) dialog(name, form string) string {
	query := url.Values{"dialog": {name}}
	for key, values := range ok(url.ParseQuery(form)) {
		query["d."+key] = values
	}
	_, rest, _ := strings.Cut(m.view("/account?"+query.Encode()), "<dialog")
	text, _, _ := strings.Cut(rest, "</dialog>")
	return text
}

// varying matches the parts of a response that differ between two equal requests.
var varying = regexp.MustCompile(`(data-now|data-expires|name="request-id" value)="[^"]*"|"(now|expires)":\d+|` +
	`(?s:id="activity".*?</section>)|` + // counts the denials of the test itself
	`<time.*?</time>|<p class="note good">The passkey is added.*`)

// try sends a request to a route. It returns the response without its varying parts, and whether the
// request was denied.
func (m *member) try(pattern, form string) (response string, denied bool) {
	method, path, _ := strings.Cut(strings.TrimSuffix(pattern, "{$}"), " ")
	if method == http.MethodPost {
		got := m.submit(path, form)
		return fmt.Sprintf("%+v", got), got.Reason == hizov1.ReasonPermissionDenied
	}
	if method == "DIALOG" {
		response = varying.ReplaceAllString(m.dialog(path, form), "")
		if !strings.Contains(response, `class="note bad"`) {
			response = "200 " + response
		}
		return response, strings.Contains(response, ">Access denied<")
	}
	response = m.view(path + "?" + form)
	if denied = strings.HasPrefix(response, "403 "); denied && strings.Contains(response, "<!doctype") {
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
	s.addLeaseRole("a")
	cluster := ok(s.Engineer.Cluster().Status(t.Context(), &hizov1.StatusRequest{})).GetClusterName()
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
	s.addLeaseRole("b")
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

// pageCase lists texts that a page must have for a user of startTeams. A text that begins with !
// must be absent.
type pageCase struct {
	user, path string
	texts      []string
}

var menuPages = []pageCase{
	{"lena", "/account", []string{"SecurityEngineer in a", "Secrets<", "Workloads<", "!Audit log<", "!Cluster<", "!Policies<"}},
	{"olga", "/account", []string{"Pipelines<", "!Workloads<"}},
	{"will", "/account", []string{"Secrets<", "!Rotations<"}},
	{"audrey", "/account?user=lena", []string{"Passkeys", "Policies<", "Audit log<", "Cluster<", "Backups<"}},
	{"lena", "/account?dialog=vaults", []string{`href="/?vault=a"`, "!vault=b", "!New vault"}},
	{"audrey", "/account?dialog=vaults", []string{`href="/?vault=a"`, `href="/?vault=b"`, "!New vault"}},
}

// Each role gets the pages and forms that it can use, and no error in any part of them.
func TestPagesOfEachRole(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	s.User("audrey", "Auditor")
	members := map[string]*member{}
	for _, c := range slices.Concat(menuPages, overviewPages, secretsPages, secretPages, rotationsPages, pipelinesPages,
		accessPages, auditPages, clusterPages) {
		if members[c.user] == nil {
			members[c.user] = s.logIn(c.user)
		}
		page := members[c.user].view(c.path)
		for _, text := range append(c.texts, "200 <!doctype", "!canary-value", `!<p class="note bad"`) {
			if rest, absent := strings.CutPrefix(text, "!"); strings.Contains(page, rest) == absent {
				t.Errorf("%s at %s: want %s", c.user, c.path, text)
			}
		}
	}
}
