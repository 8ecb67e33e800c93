package web

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

var pipelinesRoutes = map[string][]routeCase{
	"GET /pipelines": {{scopeSelf, ""}, {scopeSelf, "vault=@"}},
	"GET /pipeline":  {{scopeVault, "name=@/train"}},
	"GET /workloads": {{scopeSelf, ""}, {scopeVault, "vault=@"}},
	"GET /workload":  {{scopeVault, "name=@/job"}, {scopeVault, "name=@/job&tab=activity"}},

	"DIALOG new-pipeline":       {{scopeSelf, "vault=@&secret=@/db"}},
	"DIALOG grant-reference":    {{scopeSelf, ""}, {scopeVault, "pipeline=@/train&secret=@/db"}},
	"DIALOG encrypted-variable": {{scopeVault, "pipeline=@/train"}},
	"DIALOG access-request": {
		{scopeVault, "pipeline=@/train&ask=A"}, {scopeSelf, "pipeline=a/train&ask=hizo://@/db%23password"},
	},
	"DIALOG allow-runner":    {{scopeVault, "pipeline=@/train"}},
	"DIALOG remove-runner":   {{scopeVault, "pipeline=@/train&runner=workload/a/job"}},
	"DIALOG remove-variable": {{scopeVault, "pipeline=@/train&variable=DB"}},
	"DIALOG delete-pipeline": {{scopeVault, "pipeline=@/train"}},
	"DIALOG new-workload":    {{scopeSelf, "vault=@"}},
	"DIALOG new-binding":     {{scopeVault, "workload=@/job"}},
	"DIALOG delete-binding":  {{scopeVault, "binding=@/job-pod"}},

	// The routes are tried in alphabetical order, so a later one can remove what an earlier one adds.
	"POST /pipeline/allow":    {{scopeVault, "pipeline=@/train&runner=user/bob"}},
	"POST /pipeline/create":   {{scopeVault, "vault=@&name=temporary&runner=user/bob&secret=a/db&field=password"}},
	"POST /pipeline/declare":  {{scopeVault, "pipeline=@/train&variable=B"}},
	"POST /pipeline/delete":   {{scopeVault, "pipeline=@/temporary"}},
	"POST /pipeline/disallow": {{scopeVault, "pipeline=@/train&runner=user/bob"}},
	"POST /pipeline/grant":    {{scopeVault, "pipeline=@/train&variable=C&reference=hizo://@/db%23password"}},
	"POST /pipeline/remove":   {{scopeVault, "pipeline=@/train&variable=B"}},
	"POST /workload/bind":     {{scopeVault, "workload=@/job&issuer=k8s&claim=sub&value=job"}},
	"POST /workload/create":   {{scopeVault, "vault=@&name=temporary&issuer=k8s&claim=sub&value=job"}},
	"POST /workload/unbind":   {{scopeVault, "binding=@/job-k8s"}},
}

var pipelinesPages = []pageCase{
	{"lena", "/pipelines", []string{"/pipeline?name=a/train", "Ready", "/workload?name=a/job", "New pipeline"}},
	{"olga", "/pipelines", []string{"Ready", "New pipeline", "!/workload?", "!grant-reference", "!delete-pipeline"}},
	{"will", "/pipelines", []string{"You are not allowed to run any pipeline", "!New pipeline"}},
	{"audrey", "/pipelines?filter=failing", []string{"Nothing matches", "!dialog=new-pipeline"}},
	{"lena", "/pipeline?name=a/train", []string{"grant-reference", "remove-variable", `href="/secret?name=a/db`}},
	{"olga", "/pipeline?name=a/train", []string{
		"dialog=encrypted-variable", "!grant-reference", "!remove-variable", "!allow-runner", `!href="/secret?`,
	}},
	{"audrey", "/pipeline?name=a/train", []string{`href="/secret?name=a/db`, "!d.pipeline"}},
	{"olga", "/pipelines?dialog=new-pipeline", []string{"Create pipeline", `!name="secret"`, `!name="runner"`}},
	{"lena", "/pipelines?dialog=new-pipeline&d.secret=a/db", []string{`value="password" checked`, "DB_PASSWORD"}},
	{"lena", "/workloads", []string{"/pipeline?name=a/train", "Kubernetes", "New workload"}},
	{"lena", "/workloads?dialog=new-workload&d.platform=github", []string{"hizo auth issuer put github --github"}},
	{"lena", "/workload?name=a/job", []string{
		"hizo run --kubernetes --as a/job", "stop-identity", "Writer in a/db", "!Named in policies",
	}},
	{"lena", "/workload?name=a/job&tab=activity", []string{"By secret-id", "Values received"}},
	{"audrey", "/workload?name=a/job", []string{"Named in policies", "!stop-identity", "!-binding"}},
}

// pipelinesFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var pipelinesFields = pasteRules{
	stored: []string{"/pipeline/create name"},
	valid: map[string]string{
		"/pipeline/create variable": "A", "/pipeline/create reference": "hizo://ml/db#password",
		"/pipeline/grant variable": "A", "/pipeline/grant reference": "hizo://ml/db#password",
		"/pipeline/grant pipeline": "ml/train", "/pipeline/allow runner": "bob",
	},
}

// bind gives the workload VAULT/job a binding to the issuer k8s.
func (s *site) bind(vault string) {
	ok(s.Engineer.Issuers().PutIssuer(s.T.Context(),
		&hizov1.PutIssuerRequest{Issuer: &hizov1.Issuer{Name: "k8s", Url: "https://kubernetes.example"}}))
	ok(s.Engineer.Issuers().PutBinding(s.T.Context(), &hizov1.PutBindingRequest{Binding: &hizov1.Binding{
		Name: vault + "/job-pod", Issuer: "k8s", Workload: "job",
		Match: []*hizov1.Claim{{Name: "kubernetes.io.namespace", Value: vault}},
	}}))
}

func TestPipelineAndWorkloadForms(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	ctx, lena := t.Context(), s.logIn("lena").enroll()
	variables := func(pipeline string) (list []string) {
		p, _ := s.Engineer.Pipelines().GetPipeline(ctx, &hizov1.GetPipelineRequest{Vault: "a", Name: pipeline})
		for _, v := range p.GetVariables() {
			list = append(list, v.Name+"="+v.Reference)
		}
		return list
	}

	t.Run("invalid input marks its field and creates nothing", func(t *testing.T) {
		const pipeline, workload = "/pipeline/create?vault=a&name=new&", "/workload/create?vault=a&name=new&issuer=k8s&"
		tooMany := pipeline + "secret=a/db"
		for i := range fsm.MaxPipelineVariables + 1 {
			tooMany += fmt.Sprint("&field=F", i)
		}
		for request, field := range map[string]string{
			tooMany: fmt.Sprint("as.F", fsm.MaxPipelineVariables),
			pipeline + "field=f&as.f=F&secret=a/" + strings.Repeat("x", 1000):            "secret",
			pipeline + "secret=a/db&field=password&as.password=PATH":                     "as.password",
			pipeline + "variable=&reference=&variable=A&reference=hunter2":               "reference#1",
			pipeline + "secret=a/db&field=password&reference=hizo://a/x/db%23password":   "variable#0",
			workload + "platform=gitlab&claim.ref=main":                                  "claim.project_path",
			workload + "platform=github&claim.repository=a/b&claim=repository&value=c/d": "claim#0",
			workload + "platform=oidc&claim=&value=":                                     "claim",
			"/pipeline/create?vault=a&name=train":                                        "name",
			"/workload/create?vault=a&name=job&issuer=k8s&claim=sub&value=x":             "name",
			"/pipeline/allow?pipeline=a/train&runner=nobody":                             "runner",
		} {
			path, form, _ := strings.Cut(request, "?")
			if got := lena.submit(path, form); got.Field != field || strings.Contains(got.Problem, "hunter2") {
				t.Errorf("%s: %+v, want the field %s", request, got, field)
			}
		}
		if page := lena.view("/pipelines") + lena.view("/workloads"); strings.Contains(page, "a/new") {
			t.Error("a rejected form has created something")
		}
	})

	t.Run("a failed later step says what exists", func(t *testing.T) {
		got := lena.submit("/pipeline/create", "vault=a&name=half&reference=hizo://b/db%23password")
		if got.Message != "Created the pipeline a/half." || !strings.Contains(string(got.Tree), "were not saved") {
			t.Errorf("%+v", got)
		}
	})

	t.Run("replacing a variable asks first", func(t *testing.T) {
		const form = "pipeline=a/train&secret=a/key&field=password&as.password=DB"
		if got := lena.submit("/pipeline/grant", form); !strings.Contains(string(got.Tree), "answer.replace") ||
			!slices.Equal(variables("train"), []string{"DB=hizo://a/db#password"}) {
			t.Errorf("%+v, %q", got, variables("train"))
		}
		lena.submit("/pipeline/grant", form+"&answer.replace=yes")
		if !slices.Equal(variables("train"), []string{"DB=hizo://a/key#password"}) {
			t.Error(variables("train"))
		}
	})

	t.Run("a wildcard is removed as a whole", func(t *testing.T) {
		lena.submit("/pipeline/create", "vault=a&name=all&secret=a/db&field=*")
		if page := lena.view("/pipeline?name=a/all"); !strings.Contains(page, "d.variable=hizo%3A//a/db%23%2A") {
			t.Error(page)
		}
		if got := lena.submit("/pipeline/remove", "pipeline=a/all&variable=hizo://a/db%23*"); got.Problem != "" ||
			len(variables("all")) > 0 {
			t.Errorf("%+v, %q", got, variables("all"))
		}
	})

	t.Run("a link requests exactly one reference", func(t *testing.T) {
		ask := url.QueryEscape("x{hizo://a/db#password}{hizo://a/key#password}")
		if got := lena.dialog("access-request", "pipeline=a/train&ask="+ask); strings.Contains(got, "/pipeline/") {
			t.Error(got)
		}
	})

	t.Run("a new binding replaces no other", func(t *testing.T) {
		for _, branch := range []string{"main", "next", "main"} {
			lena.submit("/workload/bind",
				"workload=a/job&issuer=k8s&platform=gitlab&claim.project_path=o/p&claim.ref="+branch)
		}
		var got []string
		for _, b := range ok(s.Engineer.Issuers().ListBindings(ctx, &hizov1.ListBindingsRequest{})).Bindings {
			if got = append(got, b.Name); b.Name != "a/job-pod" {
				got = append(got, b.Match[1].Value, b.Match[2].Value)
			}
		}
		if want := "a/job-k8s main branch a/job-k8s-2 next branch a/job-pod"; strings.Join(got, " ") != want {
			t.Errorf("%q, want %s", got, want)
		}
	})

	t.Run("a user without a role sees the pipelines that they may run", func(t *testing.T) {
		s.User("rita")
		lena.submit("/pipeline/allow", "pipeline=a/train&runner=rita")
		rita := s.logIn("rita")
		for _, path := range []string{"/pipelines", "/pipeline?name=a/train"} {
			if page := rita.view(path); !strings.Contains(page, "hizo run --pipeline a/train -- COMMAND") ||
				strings.Contains(page, "a/half") || strings.Contains(page, "d.pipeline") {
				t.Error(page)
			}
		}
	})
}
