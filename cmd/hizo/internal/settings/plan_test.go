package settings

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/crypto/testenv"
)

var (
	seeds  = flag.Int("seeds", 1, "number of seeds of TestRandomConfigurations")
	rounds = flag.Int("rounds", 2, "changes of the configuration for each seed")
	kill   = flag.Bool("kill-leader", false, "use three nodes, and also kill the leader after each call")
)

func TestMain(m *testing.M) {
	testenv.Isolate()
	os.Exit(m.Run())
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

var vaults = []string{"a", "b"}

// start starts a cluster with the vaults, secrets and users that configurations refer to.
func start(t testing.TB, nodes int) *apitest.Cluster {
	rotations := rotate.New(rotate.Config{
		Targets: map[string]target.Target{"generated": generated.New(), "postgresql": postgres.New()},
	})
	c := apitest.Start(t, apitest.Options{
		Options:   clustertest.Options{Nodes: nodes},
		Configure: func(conf *api.Config) { conf.Rotations = rotations },
		Leases: func(string) *lease.Engine {
			return lease.New(lease.Config{Users: map[string]target.Users{"postgresql": postgres.NewUsers()}})
		},
	})
	for _, v := range vaults {
		c.Vault(v)
		for _, path := range []string{"s0", "s1"} {
			must(c.Engineer.Secrets().Put(t.Context(), &hizov1.PutRequest{
				Vault: v, Path: path, Fields: map[string][]byte{"username": []byte("u"), "password": []byte("p")},
			}))
		}
	}
	c.User("ann")
	return c
}

func load(t testing.TB, text string) *Files {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hizo.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return must(Load(path))
}

// randomConfig draws from few names and values, so that two configurations overlap in every way.
// Each kind of object has its own seed, so that two configurations can also differ in only some kinds.
func randomConfig(seeds map[string]uint64) string {
	var r *rand.Rand
	begin := func(kind, vault string) {
		r = rand.New(rand.NewPCG(seeds[kind], uint64(slices.Index(vaults, vault)+1)))
	}
	pick := func(list ...string) string { return list[r.IntN(len(list))] }
	some := func(list ...string) []string {
		return slices.DeleteFunc(list, func(string) bool { return r.IntN(2) == 0 })
	}
	often := func() bool { return r.IntN(5) > 0 }
	server := func() map[string]string { // nothing listens on these ports
		return map[string]string{"host": "127.0.0.1", "port": pick("1", "2", "3"), "database": "d"}
	}
	long := `context.claims.hasTag("` + strings.Repeat("z", 99) + `")` // ListBindings truncates it
	c := newConfig()
	begin("issuers", "")
	for _, n := range []string{"i0", "i1"} {
		c.Issuers[n] = &Issuer{URL: "https://" + n + pick(".example", ".example", ".test"), MaxAge: "25h"}
	}
	for i, v := range vaults {
		other := vaults[1-i]
		begin("vaults", v)
		c.Vaults[v] = &Vault{MaxAge: Duration(pick("", "2160h")), Shares: map[string][]string{}}
		for _, resource := range some("hizo://"+v, "hizo://"+v+"/s0", "hizo://"+v+"/s1") {
			c.Vaults[v].Shares[resource] = []string{other}
		}
	}
	for _, v := range vaults {
		refs := []string{encrypted, "x://u:{hizo://" + v + "/s1#password}@h"}
		for _, ref := range []string{"a/s0", "a/s1", "b/s0", "b/s1"} {
			if ref = "hizo://" + ref + "#password"; c.reaches(v, ref) {
				refs = append(refs, ref)
			}
		}
		begin("secrets", v)
		c.Secrets[v+"/s0"] = &Secret{Owner: pick("", "no", "010"), Description: pick("", "a # b")}
		if begin("lease-roles", v); often() {
			c.LeaseRoles[v+"/r"] = &LeaseRole{Kind: "postgresql", Admin: v + "/s0", Options: server(), Limit: 1000}
			refs = append(refs, "hizo-lease://"+v+"/r#password")
		}
		begin("upstreams", v)
		if u := (&Upstream{Kind: "postgresql", Options: server(), Secret: v + pick("/s0", "/s1")}); often() {
			if c.LeaseRoles[v+"/r"] != nil && often() {
				u.Secret, u.LeaseRole = "", v+"/r"
			}
			c.Upstreams[v+"/u"], refs = u, append(refs, "hizo-connect://"+v+"/u", "hizo-connect://"+v+"/u")
		}
		if begin("rotations", v); often() {
			rotation := &Rotation{Target: "generated", Every: "720h", Wait: often(), Paused: r.IntN(9) == 0}
			if often() {
				rotation.Target, rotation.Options = "postgresql", server()
				if r.IntN(2) == 0 {
					rotation.Options["admin"], rotation.Options["roles"] = v+"/s0", "u,w"
				}
			}
			c.Rotations[v+"/s1"] = rotation
		}
		begin("pipelines", v)
		for _, n := range []string{"/p0", "/p1"} {
			p := &Pipeline{Allow: some("user/ann", "group/g"), Env: map[string]string{}, Offline: Duration(pick("", "1h"))}
			for _, variable := range some("A", "B", "C") {
				p.Env[variable] = pick(refs...)
			}
			if !often() {
				p.AllFields = []string{"hizo://" + v + "/s0#*"}
			}
			if often() {
				c.Pipelines[v+n] = p
			}
		}
		begin("workloads", v)
		for _, w := range []string{"w0", "w1"} {
			c.Workloads[v+"/"+w] = &Workload{Disabled: r.IntN(60) == 0}
			if p := c.Pipelines[v+pick("/p0", "/p1")]; p != nil {
				p.Identities = append(p.Identities, w)
			}
		}
		if begin("bindings", v); often() {
			c.Bindings[v+"/b"] = &Binding{
				Issuer: pick("i0", "i0", "i1"), Workload: pick("w0", "w1"), Match: map[string]string{"sub": pick("x", "y")},
				Condition: pick("", "", long),
			}
		}
	}
	begin("policies", "")
	for _, n := range some("q0", "q1") {
		c.Policies[n] = &Policy{}
		for range 1 + r.IntN(3) {
			v := pick(vaults...)
			c.Policies[n].Text += fmt.Sprintf(
				"%s (principal == Hizo::Workload::\"%s/%s\", action == Hizo::Action::\"inject\", resource in Hizo::Vault::%[2]q);\n",
				pick("permit", "forbid"), v, pick("w0", "w1"))
		}
	}
	return string(must(c.YAML()))
}

// who returns the answers of `policy who` for all secrets.
func who(t *testing.T, c *apitest.Cluster) map[string][]*hizov1.AccessPath {
	paths := map[string][]*hizov1.AccessPath{}
	for _, v := range vaults {
		for _, s := range must(c.Engineer.Policies().Who(t.Context(), &hizov1.WhoCanRequest{Resource: v + "/"})).GetSecrets() {
			paths[v+"/"+s.GetPath()] = s.GetPaths()
		}
	}
	return paths
}

// access returns the set of everything that somebody can get, as "WHO|WHAT". The cluster decides about
// secrets. Lease roles, upstreams and logins count with all their settings, so that a chain that is half
// old and half new is different from both.
func access(t *testing.T, c *apitest.Cluster) map[string]bool {
	s := must(read(t.Context(), c.Engineer.Client, func(string) bool { return true }))
	all := map[string]bool{}
	add := func(principal, what string) {
		all[principal+"|"+what] = true
		for n, b := range s.Bindings {
			if issuer := s.Issuers[b.Issuer]; issuer != nil && principal == "workload/"+name.VaultOf(n)+"/"+b.Workload {
				all[fmt.Sprint("login ", issuer.URL, b.Match, b.Condition, " as ", principal, "|", what)] = true
			}
		}
	}
	for secret, paths := range who(t, c) {
		for _, p := range paths {
			fields := []string{"password", "username"}
			for _, field := range fields {
				if p.GetAction() != "connect" && (p.GetKind() != "pipeline" || slices.ContainsFunc(p.GetReferences(),
					func(ref string) bool { return strings.HasSuffix(ref, field) || strings.HasSuffix(ref, "*") })) {
					add(p.GetPrincipal(), p.GetAction()+" "+secret+"#"+field)
				}
			}
		}
	}
	for n, p := range s.Pipelines {
		runners := slices.Clone(p.Allow)
		for _, w := range p.Identities {
			if !s.Workloads[name.VaultOf(n)+"/"+w].Disabled {
				runners = append(runners, "workload/"+name.VaultOf(n)+"/"+w)
			}
		}
		role, upstream := s.LeaseRoles[name.VaultOf(n)+"/r"], s.Upstreams[name.VaultOf(n)+"/u"]
		for _, runner := range runners {
			for _, ref := range p.Env {
				switch connect := strings.HasPrefix(ref, "hizo-connect:") && upstream != nil; {
				case strings.HasPrefix(ref, "hizo-lease:") && role != nil:
					add(runner, fmt.Sprint("lease ", *role))
				case connect && upstream.LeaseRole == "":
					add(runner, fmt.Sprint("connect ", *upstream))
				case connect && role != nil:
					add(runner, fmt.Sprint("connect ", *upstream, *role))
				}
			}
		}
	}
	return all
}

// checkNewAccess fails if the plan names neither a gain's principal nor a policy that can have caused it.
func checkNewAccess(t *testing.T, p *Plan, old, next map[string]bool) {
	for fact := range next {
		principal, what, _ := strings.Cut(fact, "|")
		words := []string{principal + " gets "}
		if action, secret, _ := strings.Cut(what, " "); action == "inject" {
			words = append(words, secret[:len("a/s0")])
		}
		if _, workload, login := strings.Cut(principal, " as "); login {
			if !old[workload+"|"+what] {
				continue // the workload's own gain is checked
			}
			words = []string{"log in as " + workload}
		}
		listed := slices.ContainsFunc(p.Access, func(line string) bool {
			return strings.Contains(line, words[0]) && strings.Contains(line, words[len(words)-1]) ||
				strings.HasPrefix(line, "the SecurityEngineers of vault") && strings.HasPrefix(principal, "vault/")
		})
		byPolicy := strings.HasPrefix(what, "inject") && strings.HasPrefix(principal, "workload/") &&
			slices.ContainsFunc(p.Incomplete, func(line string) bool { return strings.Contains(line, "polic") })
		if !old[fact] && !listed && !byPolicy {
			t.Errorf("the plan misses the gain %s:\n%s", fact, strings.Join(p.Access, "\n"))
		}
	}
}

// Each round applies a random configuration over the previous one. In even rounds the client is replaced
// after each call, as if it had been killed.
func TestRandomConfigurations(t *testing.T) {
	for seed := range uint64(*seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			nodes := 1
			if *kill {
				nodes = 3
			}
			c, r := start(t, nodes), rand.New(rand.NewPCG(seed, 44))
			seeds := map[string]uint64{}
			for round := range *rounds + 1 {
				percent := []int{25, 50, 100}[r.IntN(3)]
				for _, kind := range kinds {
					if round == 0 || r.IntN(100) < percent {
						seeds[kind] = r.Uint64()
					}
				}
				if text := randomConfig(seeds); round == 0 {
					apply(t, c, load(t, text))
				} else {
					applyAndCheck(t, c, text, round%2 == 0)
				}
			}
			exported := must(Export(t.Context(), c.Engineer.Client, ""))
			files, fresh := load(t, string(must(exported.YAML()))), start(t, 1)
			if p := must(NewPlan(t.Context(), c.Engineer.Client, files, true)); len(p.Changes) > 0 {
				t.Errorf("the plan of an export has changes: %v", p.Changes)
			}
			apply(t, fresh, load(t, string(must(exported.YAML()))))
			if got, want := fmt.Sprint(who(t, fresh)), fmt.Sprint(who(t, c)); got != want {
				t.Errorf("policy who in the new cluster:\n%s\nin the old one:\n%s", got, want)
			}
			if again := must(Export(t.Context(), fresh.Engineer.Client, "")); !reflect.DeepEqual(again, exported) {
				t.Errorf("the new cluster exports\n%s\nthe old one\n%s", must(again.YAML()), must(exported.YAML()))
			}
		})
	}
}

func apply(t testing.TB, c *apitest.Cluster, files *Files) {
	if err := must(NewPlan(t.Context(), c.Engineer.Client, files, false)).Apply(t.Context(), func(Step) {}); err != nil {
		t.Fatal(err)
	}
}

func applyAndCheck(t *testing.T, c *apitest.Cluster, text string, killClient bool) {
	plan := func() *Plan { return must(NewPlan(t.Context(), c.Engineer.Client, load(t, text), true)) }
	first, old, between, calls := plan(), access(t, c), map[string]string{}, []string(nil)
	after := func(step Step) {
		if calls = append(calls, step.Text); len(calls) > 2*len(first.Steps) {
			t.Fatalf("the runs do not finish: %q", calls)
		}
		if *kill {
			leader := c.Leader()
			c.Kill(leader)
			c.Restart(leader)
		}
		for fact := range access(t, c) {
			between[fact] = step.Text
		}
	}
	if killClient {
		for p := first; len(p.Steps) > 0; p = plan() {
			if err := p.Steps[0].Run(t.Context()); err != nil {
				t.Fatalf("%s: %v", p.Steps[0].Text, err)
			}
			after(p.Steps[0])
		}
	} else if err := first.Apply(t.Context(), after); err != nil {
		t.Fatal(err)
	}
	next := access(t, c)
	for _, fact := range slices.Sorted(maps.Keys(between)) {
		if !old[fact] && !next[fact] {
			t.Fatalf("after %q, and neither before nor after the apply: %s\ncalls: %q", between[fact], fact, calls)
		}
	}
	checkNewAccess(t, first, old, next)
	if p := plan(); len(p.Changes)+len(p.Steps) > 0 {
		t.Fatalf("the plan after the apply has changes: %v", p.Changes)
	}
}

func TestApplyRefusesAnOutdatedPlan(t *testing.T) {
	c := start(t, 1)
	p := must(NewPlan(t.Context(), c.Engineer.Client, load(t, "vaults: {a: {}}\nworkloads: {a/w: {}}"), false))
	c.Share("a/s0", "b")
	err := p.Apply(t.Context(), func(step Step) { t.Errorf("ran %s", step.Text) })
	if err == nil || !strings.Contains(err.Error(), "has changed since") {
		t.Fatal(err)
	}
}

// BenchmarkUnchangedPlan fails if a plan of 2,000 unchanged objects, including the loading of their file,
// takes more than twice the time of their export.
func BenchmarkUnchangedPlan(b *testing.B) {
	c := start(b, 3)
	var workloads, bindings, pipelines strings.Builder
	for i := range 666 {
		v, n := vaults[i%2], fmt.Sprint("n", i)
		fmt.Fprintf(&workloads, "  %s/%s: {}\n", v, n)
		fmt.Fprintf(&bindings, "  %s/%s: {issuer: k8s, workload: %[2]s, match: {sub: %[2]s}}\n", v, n)
		fmt.Fprintf(&pipelines, "  %s/%s: {identities: [%[2]s], env: {PASSWORD: 'hizo://%[1]s/s0#password'}}\n", v, n)
	}
	files := load(b, "vaults: {a: {}, b: {}}\nissuers: {k8s: {url: 'https://k8s.example'}}\nworkloads:\n"+
		workloads.String()+"bindings:\n"+bindings.String()+"pipelines:\n"+pipelines.String())
	apply(b, c, files)
	var exporting, planning time.Duration
	for b.Loop() {
		began := time.Now()
		text := must(must(Export(b.Context(), c.Engineer.Client, "")).YAML())
		exported := time.Now()
		files := load(b, string(text))
		if p := must(NewPlan(b.Context(), c.Engineer.Client, files, true)); len(p.Changes) > 0 || files.Len() < 2000 {
			b.Fatalf("%d objects, changes: %v", files.Len(), p.Changes)
		}
		exporting, planning = exporting+exported.Sub(began), planning+time.Since(exported)
	}
	b.ReportMetric(exporting.Seconds()/float64(b.N), "s/export")
	b.ReportMetric(planning.Seconds()/float64(b.N), "s/plan")
	if planning > 2*exporting {
		b.Errorf("the plans took %v, the exports %v", planning, exporting)
	}
}

// Each change moves or exposes a credential without adding a reference, and must be named before the diff.
func TestRedirectionsAreListedFirst(t *testing.T) {
	const base = `vaults: {a: {}}
issuers: {i: {url: "https://old.example"}}
pipelines: {a/p: {allow-reserved: true, env: {URL: "x://u:{hizo://a/s0#password}@db/", DSN: "password={hizo://a/s0#password}"}}}
upstreams: {a/u: {kind: http, secret: a/s0, options: {url: "https://api.example", allow: "GET /"}}}`
	c := start(t, 1)
	apply(t, c, load(t, base))
	plan := func(pairs ...string) (*Plan, error) {
		return NewPlan(t.Context(), c.Engineer.Client, load(t, strings.NewReplacer(pairs...).Replace(base)), false)
	}
	for _, change := range [][2]string{
		{"@db/", "@elsewhere/"},
		{"DSN", "BASH_ENV"},
		{"api.example", "elsewhere.example/" + strings.Repeat("x", 300)},
	} {
		if got := must(plan(change[:]...)).Destinations; !strings.Contains(strings.Join(got, "\n"), change[1]) {
			t.Errorf("%s is not in %q", change[1], got)
		}
	}
	if _, err := plan("old.example", "new.example", "api.example", "other.example"); err == nil ||
		!strings.Contains(err.Error(), "issuer i must be deleted") {
		t.Errorf("a deletion without --prune: %v", err)
	}
}
