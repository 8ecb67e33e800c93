package api_test

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/fsm"
)

func (p *pipelines) allow(as *apitest.Session, user string, on bool) error {
	return errorOf(as.Pipelines().SetUsers(p.t.Context(), &hizov1.SetUsersRequest{
		Vault: "ml", Name: "train", Users: []string{user}, Remove: !on,
	}))
}

func (p *pipelines) as(pipeline string) context.Context {
	return metadata.AppendToOutgoingContext(p.t.Context(), hizov1.MetaPipeline, pipeline)
}

func (p *pipelines) run(as *apitest.Session, pipeline string) (*inject.Values, error) {
	return fetch(p.as(pipeline), as, inject.Request{Pipeline: true})
}

func (p *pipelines) ok(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *pipelines) fails(err error, says ...string) {
	p.t.Helper()
	for _, text := range says {
		if err == nil || !strings.Contains(err.Error(), text) {
			p.t.Errorf("got %v, want an error with %q", err, text)
		}
	}
}

// fields stores a secret in which each field has the value PATH.FIELD.
func (p *pipelines) fields(path string, names ...string) {
	p.t.Helper()
	req := &hizov1.PutRequest{Vault: "ml", Path: path, Fields: map[string][]byte{}}
	for _, n := range names {
		req.Fields[n] = []byte(path + "." + n)
	}
	p.ok(errorOf(p.Engineer.Secrets().Put(p.t.Context(), req)))
}

func testPeopleRunWhatIsAllowed(t *testing.T, p *pipelines) {
	ctx, dana := t.Context(), p.User("dana")
	p.create("other")
	p.fields("people", "a")
	p.mustSet("train", "A=hizo://ml/people#a", "KEPT="+p.encrypt("train", "KEPT", "kept"))
	for _, who := range []*apitest.Session{dana, p.owner} {
		p.fails(p.allow(who, who.Principal, true), "only the role SecurityEngineer")
	}
	p.fails(p.allow(p.Engineer, "nobody", true), "does not exist")
	for _, who := range []*apitest.Session{dana, p.Engineer} {
		p.fails(errorOf(p.run(who, "ml/train")), "SecurityEngineer", "hizo pipeline allow ml/train "+who.Principal)
		p.ok(p.allow(p.Engineer, who.Principal, true))
		got, err := p.run(who, "ml/train")
		p.ok(err)
		if !maps.Equal(variables(got), map[string]string{"A": "people.a", "KEPT": "kept"}) {
			t.Errorf("%s got %v", who.Principal, variables(got))
		}
		p.fails(errorOf(p.run(who, "ml/other")), "not allowed to run")
		p.fails(errorOf(p.run(who, "")), "only as a pipeline")
		found, err := p.audit.Audit().Search(ctx, &hizov1.SearchRequest{
			Principal: who.Principal, AsPipeline: "ml/train",
		})
		if r := found.GetRecords(); len(r) != 3 ||
			r[1].GetDetail() != "as pipeline ml/train: field a for the variable A" || r[2].GetDecision() != "denied" {
			t.Errorf("on record: %v, %v", r, err)
		}
	}
	p.fails(errorOf(dana.Secrets().Reveal(p.as("ml/train"), &hizov1.RevealRequest{Vault: "ml", Path: "people"})),
		"cannot reveal")
	p.fails(errorOf(p.run(p.train, "ml/other")), "does not run")
	p.ok(errorOf(p.run(p.train, "ml/train")))

	// Simulate an attacker who copies a grant on disk.
	forged, _ := p.Leader().Store().PipelineUser("ml", "train", dana.Principal)
	forged.Pipeline = "other"
	result, err := p.Leader().Propose(ctx, fsm.Command{
		Principal: "node/n1", Body: &fsm.PipelineUsersSet{Users: []fsm.PipelineUser{forged}},
		Audits: []fsm.Audit{{Action: "forged", Decision: fsm.Allowed}},
	})
	if err != nil || result.Code != fsm.CodeOK {
		t.Fatal(result, err)
	}
	if _, err := p.run(dana, "ml/other"); err == nil {
		t.Error("a forged grant counts")
	}
}

func testGrantsOfPeopleEnd(t *testing.T, p *pipelines) {
	ctx, erik := t.Context(), p.User("erik")
	p.mustSet("train", "A=hizo://ml/db#password")
	p.ok(p.allow(p.Engineer, "erik", true))
	watching, cancel := context.WithTimeout(p.as("ml/train"), 30*time.Second)
	defer cancel()
	stream, err := hizov1.NewWatchServiceClient(erik.Client).Watch(watching, &hizov1.WatchRequest{Pipeline: true})
	p.ok(err)
	p.ok(errorOf(stream.Recv()))

	// Revoke the user's permission to run the pipeline after the request is authorized, but before
	// its audit record commits.
	var once sync.Once
	p.fault.Store(new(New(func(
		ctx context.Context, cmd fsm.Command, propose func(context.Context, fsm.Command) (fsm.Result, error),
	) (fsm.Result, error) {
		if cmd.Principal == erik.Principal && cmd.Body != nil {
			once.Do(func() {
				if err := p.allow(p.Engineer, "erik", false); err != nil {
					t.Error(err)
				}
			})
		}
		return propose(ctx, cmd)
	})))
	p.fails(errorOf(p.run(erik, "ml/train")), "not allowed to run")
	p.fault.Store(nil)
	for err == nil {
		_, err = stream.Recv()
	}
	p.fails(err, "cannot watch")

	p.ok(p.allow(p.Engineer, "erik", true))
	p.ok(errorOf(p.Engineer.Pipelines().DeletePipeline(ctx, &hizov1.DeletePipelineRequest{Vault: "ml", Name: "train"})))
	p.create("train")
	p.fails(errorOf(p.run(erik, "ml/train")), "not allowed to run")

	p.ok(p.allow(p.Engineer, "erik", true))
	p.ok(errorOf(p.run(erik, "ml/train")))
	for _, enable := range []bool{false, true} {
		p.ok(errorOf(p.Engineer.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: "erik", Enable: enable})))
	}
	p.fails(errorOf(p.run(p.Login("erik"), "ml/train")), "not allowed to run")
}

func testAllFields(t *testing.T, p *pipelines) {
	gets := func(want string, warnings int) {
		t.Helper()
		got, err := p.run(p.train, "")
		p.ok(err)
		if fmt.Sprint(variables(got)) != "map["+want+"]" || len(got.Warnings) != warnings {
			t.Errorf("got %v and %q, want %s and %d warnings", variables(got), got.Warnings, want, warnings)
		}
	}
	reserved := func(variable, reference string) error {
		return errorOf(p.Engineer.Pipelines().SetVariables(t.Context(), &hizov1.SetVariablesRequest{
			Vault: "ml", Name: "train", AllowReserved: true,
			Set: []*hizov1.PipelineVariable{{Name: variable, Reference: reference}},
		}))
	}
	p.fields("app", "A")
	p.fails(p.set(p.owner, "train", "*=hizo://ml/app#*"), "only the role SecurityEngineer")
	p.fails(p.set(p.Engineer, "train", "X=hizo://ml/app#*"), "without a name")
	p.ok(reserved("*", "hizo://ml/app#*"))
	gets("A:app.A", 0)
	p.fields("app", "A", "B", "PATH", "Path", "LD_PRELOAD", "tls.key")
	gets("A:app.A B:app.B", 4)
	p.fails(p.set(p.Engineer, "train", "PATH=hizo://ml/app#PATH"), "--allow-reserved")
	p.fails(reserved("PATH", ""), "can't set PATH")
	p.ok(reserved("PATH", "hizo://ml/app#PATH"))
	gets("A:app.A B:app.B PATH:app.PATH", 3)

	p.fields("a/b", "B", "C")
	p.mustSet("train", "*=hizo://ml/a/b#*")
	p.fails(errorOf(p.run(p.train, "")), "both ml/a/b and ml/app have the field B")
	p.mustSet("train", "B=hizo://ml/a/b#B")
	gets("A:app.A B:a/b.B C:a/b.C PATH:app.PATH", 3)
	unset := &hizov1.SetVariablesRequest{Vault: "ml", Name: "train", Unset: []string{"hizo://ml/a/b#*"}}
	p.fails(errorOf(p.owner.Pipelines().SetVariables(t.Context(), unset)), "only the role SecurityEngineer")
	p.ok(errorOf(p.Engineer.Pipelines().SetVariables(t.Context(), unset)))
	p.mustSet("train", "*=hizo://ml/app#*@1")
	gets("A:app.A B:a/b.B PATH:app.PATH", 0)

	var many []string
	for i := range 512 {
		many = append(many, fmt.Sprint("V", i))
	}
	p.fields("app", many...)
	p.create("many")
	p.mustSet("many", "*=hizo://ml/app#*")
	p.ok(errorOf(p.Engineer.Pipelines().SetUsers(t.Context(), &hizov1.SetUsersRequest{
		Vault: "ml", Name: "many", Users: []string{"olga"},
	})))
	got, err := p.run(p.owner, "ml/many")
	p.ok(err)
	if v := variables(got); len(v) != 512 || v["V511"] != "app.V511" {
		t.Errorf("got %d variables", len(v))
	}
}

func testExplainAgreesWithTheRun(t *testing.T, p *pipelines) {
	ctx, fay := t.Context(), p.User("fay")
	for _, path := range []string{"one", "all", "hidden"} {
		p.fields(path, "a", "b")
	}
	p.mustSet("train", "A=hizo://ml/one#a", "*=hizo://ml/all#*", "H=hizo://ml/hidden#a", "N=hizo://ml/none#a")
	p.ok(p.allow(p.Engineer, "fay", true))
	p.ok(errorOf(p.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "hide",
		Text: `forbid(principal, action == Hizo::Action::"inject", resource == Hizo::Secret::"ml/hidden");`,
	})))
	for _, who := range []*apitest.Session{p.train, fay, p.owner} {
		for field, granted := range map[string]bool{
			"ml/one#a": true, "ml/one#b": false, "ml/one#a@1": false, "ml/all#b": true, "ml/all#b@1": false,
			"ml/all#typo": false,
			"ml/hidden#a": false, "ml/none#a": false,
		} {
			ref, err := name.ParseReference(name.Scheme + field)
			p.ok(err)
			_, rejection := fetch(p.as("ml/train"), who, inject.Request{References: []name.Reference{ref}})
			for text, asker := range map[string]*apitest.Session{field: who, ref.String(): p.Engineer} {
				e, err := asker.Policies().Explain(ctx, &hizov1.ExplainRequest{
					Principal: who.Principal, Action: "inject", Resource: text, Pipeline: "ml/train",
				})
				p.ok(err)
				if want := granted && who != p.owner; e.GetAllowed() != want || (rejection == nil) != want {
					t.Fatalf("%s, %s: explained %v, the run says %v", who.Principal, text, e, rejection)
				}
				if apitest.Reason(rejection) == hizov1.ReasonPermissionDenied {
					decided := "no permit matches"
					if len(e.GetPolicies()) > 0 {
						decided = e.GetPolicies()[0]
					}
					p.fails(rejection, field+": ", e.GetMissing()[0], decided, "SecurityEngineer")
				}
			}
		}
	}
	e, err := p.train.Policies().Explain(ctx, &hizov1.ExplainRequest{
		Principal: p.train.Principal, Action: "inject", Resource: "ml/one",
	})
	if fmt.Sprint(e.GetOnly()) != "[hizo://ml/one#a]" {
		t.Errorf("without a field: %v, %v", e, err)
	}
}

func testManyEncryptedVariables(t *testing.T, p *pipelines) {
	var names []string
	key, r := p.key("train"), inject.Request{Pipeline: true}
	for i := range 512 {
		n := fmt.Sprint("V", i)
		if i < 12 { // one message has room for 500 encrypted variables
			names = append(names, n+"=hizo://ml/db#password")
			continue
		}
		names, r.Encrypted = append(names, n), append(r.Encrypted, inject.EncryptedVariable{
			Name: n, Text: encryptUntil(t, key, n, n, time.Now().Unix()+86400),
		})
	}
	p.mustSet("train", names...)
	p.fails(p.set(p.Engineer, "train", "MORE"), "at most 512")
	got, err := fetch(t.Context(), p.train, r)
	p.ok(err)
	if v := variables(got); len(v) != 512 || v["V511"] != "V511" {
		t.Errorf("got %d variables", len(v))
	}
}
