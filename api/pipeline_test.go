package api_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/limit"
)

// pipelines is a cluster with the vault ml, the secret ml/db (password, user) and the pipeline
// ml/train, which workload/ml/train runs.
type pipelines struct {
	*apitest.Cluster
	t     *testing.T
	train *apitest.Session
	owner *apitest.Session
	audit *apitest.Session
	fault atomic.Pointer[New] // fault to inject between authorization and the audit record
}

func startPipelines(t *testing.T) *pipelines {
	t.Helper()
	p := &pipelines{t: t}
	c := apitest.Start(t, apitest.Options{
		StableLeader: true,
		Wrap:         func(_ string, n api.Node) api.Node { return &faulty{Node: n, fault: &p.fault} },
		// Raise the rate limit on denials, because the tests expect an audit record for each
		// denial. Denials above the limit would only increment a counter.
		Limits: api.Limits{Rates: ratelimit.Config{Denials: limit.Rate{Every: 1, Burst: 1 << 20}}},
	})
	p.Cluster = c
	c.Vault("ml")
	c.Put("ml", "db", "password", "hunter2")
	p.train = c.Workload("ml/train", "")
	p.owner = c.User("olga", "PipelineOwner")
	p.audit = c.User("audrey", "Auditor")
	return p
}

// The subtests share a cluster, and each starts with a new pipeline ml/train. The first subtest
// must run first, because it checks version numbers. The others can run in any order.
func TestPipelines(t *testing.T) {
	t.Parallel()
	p := startPipelines(t)
	for _, c := range []struct {
		name string
		test func(*testing.T, *pipelines)
	}{
		{"PipelineGetsItsVariables", testPipelineGetsItsVariables},
		{"PipelineWithoutValues", testPipelineWithoutValues},
		{"EncryptedVariablesAreBoundToTheirTarget", testEncryptedVariablesAreBoundToTheirTarget},
		{"EncryptedVariablesExpire", testEncryptedVariablesExpire},
		{"StoredVariablesFollowTheKey", testStoredVariablesFollowTheKey},
		{"Reencrypt", testReencrypt},
		{"RevocationReachesAllCopies", testRevocationReachesAllCopies},
		{"GrantsOfPipelines", testGrantsOfPipelines},
		{"OwnersGrantNothing", testOwnersGrantNothing},
		{"NewNamesAreGrants", testNewNamesAreGrants},
		{"WhatCommittedInBetweenCounts", testWhatCommittedInBetweenCounts},
		{"ForgedPipelinesGrantNothing", testForgedPipelinesGrantNothing},
		{"WholeSecretsHaveGrantedFieldsOnly", testWholeSecretsHaveGrantedFieldsOnly},
		{"PeopleRunWhatIsAllowed", testPeopleRunWhatIsAllowed},
		{"GrantsOfPeopleEnd", testGrantsOfPeopleEnd},
		{"AllFields", testAllFields},
		{"ExplainAgreesWithTheRun", testExplainAgreesWithTheRun},
		{"ManyEncryptedVariables", testManyEncryptedVariables},
	} {
		t.Run(c.name, func(t *testing.T) {
			p.t = t
			for _, old := range p.Leader().Store().PipelinesAfter("ml", "") {
				if _, err := p.Engineer.Pipelines().DeletePipeline(t.Context(),
					&hizov1.DeletePipelineRequest{Vault: "ml", Name: old.Name}); err != nil {
					t.Fatal(err)
				}
			}
			p.create("train", "train")
			c.test(t, p)
		})
	}
}

func (p *pipelines) create(pipeline string, identities ...string) {
	p.t.Helper()
	_, err := p.Engineer.Pipelines().CreatePipeline(p.t.Context(), &hizov1.CreatePipelineRequest{
		Vault: "ml", Name: pipeline, Identities: identities,
	})
	if err != nil {
		p.t.Fatal(err)
	}
}

// set sets pipeline variables, each given as NAME=reference, NAME=encrypted-value or NAME.
func (p *pipelines) set(as *apitest.Session, pipeline string, variables ...string) error {
	p.t.Helper()
	req := &hizov1.SetVariablesRequest{Vault: "ml", Name: pipeline}
	for _, v := range variables {
		n, value, _ := strings.Cut(v, "=")
		set := &hizov1.PipelineVariable{Name: n}
		if encryptedvar.Is(value) {
			set.Encrypted = value
		} else {
			set.Reference = value
		}
		req.Set = append(req.Set, set)
	}
	_, err := as.Pipelines().SetVariables(p.t.Context(), req)
	return err
}

func (p *pipelines) mustSet(pipeline string, variables ...string) {
	p.t.Helper()
	if err := p.set(p.Engineer, pipeline, variables...); err != nil {
		p.t.Fatal(err)
	}
}

// key returns the pipeline's public key, verified as a client would verify it.
func (p *pipelines) key(pipeline string) *encryptedvar.Key {
	p.t.Helper()
	out, err := p.owner.Pipelines().GetPipelineKey(p.t.Context(),
		&hizov1.GetPipelineKeyRequest{Vault: "ml", Name: pipeline})
	if err != nil {
		p.t.Fatal(err)
	}
	k, err := encryptedvar.ParseKey(out.GetFile())
	if err != nil {
		p.t.Fatal(err)
	}
	if err := k.Verify(p.CA); err != nil {
		p.t.Fatal(err)
	}
	return k
}

// encrypt returns the ciphertext of a value for a pipeline variable, with a lifetime of one day.
func (p *pipelines) encrypt(pipeline, variable, value string) string {
	p.t.Helper()
	return encryptUntil(p.t, p.key(pipeline), variable, value, time.Now().Add(24*time.Hour).Unix())
}

func encryptUntil(t *testing.T, k *encryptedvar.Key, variable, value string, expires int64) string {
	t.Helper()
	s, err := encryptedvar.New(k.Public, k.Target(variable), expires, secret.New([]byte(value)))
	if err != nil {
		t.Fatal(err)
	}
	return s.Text()
}

func fetch(ctx context.Context, as *apitest.Session, r inject.Request) (*inject.Values, error) {
	return inject.Fetch(ctx, as.Secrets(), r)
}

// variables returns the injected variables as a map.
func variables(v *inject.Values) map[string]string {
	out := map[string]string{}
	for _, variable := range v.Variables {
		out[variable.Name] = string(variable.Value.Reveal())
	}
	return out
}

func encrypted(variable, text string) inject.Request {
	return inject.Request{Encrypted: []inject.EncryptedVariable{{Name: variable, Text: text}}}
}

// newest returns the newest n audit records of a principal.
func (p *pipelines) newest(principal string, n uint32) []*hizov1.AuditRecord {
	p.t.Helper()
	out, err := p.audit.Audit().Search(p.t.Context(), &hizov1.SearchRequest{Principal: principal, Limit: n})
	if err != nil {
		p.t.Fatal(err)
	}
	return out.GetRecords()
}

func testPipelineGetsItsVariables(t *testing.T, p *pipelines) {
	ctx := t.Context()
	p.Put("ml", "hub", "token", "hf_123")
	p.mustSet("train", "DB_PASSWORD=hizo://ml/db#password", "HF_TOKEN=hizo://ml/hub#token", "API_KEY", "KEPT")
	p.mustSet("train", "KEPT="+p.encrypt("train", "KEPT", "kept value"))

	got, err := fetch(ctx, p.train, inject.Request{Pipeline: true, Execution: "run 7"})
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]string{"DB_PASSWORD": "hunter2", "HF_TOKEN": "hf_123", "KEPT": "kept value"}
	if fmt.Sprint(variables(got)) != fmt.Sprint(want) || got.Pipeline != "ml/train" ||
		got.Principal != "workload/ml/train" {
		t.Errorf("got %v of %s for %s", variables(got), got.Pipeline, got.Principal)
	}
	if !slices.Equal(got.Missing, []string{"API_KEY"}) {
		t.Errorf("missing %v", got.Missing)
	}
	// Each value has its own audit record, which names the variable.
	for i, r := range p.newest("workload/ml/train", 3) {
		if r.GetPrincipal() != "workload/ml/train" || r.GetDecision() != "allowed" || r.GetReason() != "run 7" ||
			!slices.Equal(r.GetPolicies(), []string{"shipped/granted-to-pipeline"}) {
			t.Errorf("record %d: %v", i, r)
		}
	}

	// One call can combine an encrypted variable that the job supplies with a secret reference.
	got, err = fetch(ctx, p.train, inject.Request{
		Pipeline:   true,
		Encrypted:  []inject.EncryptedVariable{{Name: "API_KEY", Text: p.encrypt("train", "API_KEY", "sk-1")}},
		References: []name.Reference{{Resource: name.Resource{Vault: "ml", Path: "db"}, Field: "password"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	want["API_KEY"] = "sk-1"
	if fmt.Sprint(variables(got)) != fmt.Sprint(want) || len(got.Missing) != 0 ||
		string(got.Values[0].Value.Reveal()) != "hunter2" {
		t.Errorf("got %v, missing %v", variables(got), got.Missing)
	}
	if got.Variables[0].Name != "API_KEY" || got.Variables[1].Version != 1 ||
		got.Variables[1].Source != "hizo://ml/db#password" {
		t.Errorf("variables %+v", got.Variables)
	}

	// A reference resolves to the secret's newest version.
	p.Put("ml", "db", "password", "changed")
	if got, err = fetch(ctx, p.train, inject.Request{Pipeline: true}); err != nil ||
		variables(got)["DB_PASSWORD"] != "changed" {
		t.Errorf("after a new version: %v, %v", got, err)
	}
}

func testPipelineWithoutValues(t *testing.T, p *pipelines) {
	got, err := fetch(t.Context(), p.train, inject.Request{Pipeline: true})
	if err != nil || got.Pipeline != "ml/train" || len(got.Variables) != 0 {
		t.Errorf("got %+v, %v", got, err)
	}
	if r := p.newest("workload/ml/train", 1)[0]; r.GetAction() != "open" || r.GetResource() != "ml/train" ||
		r.GetDetail() != "no values" {
		t.Errorf("record %v", r)
	}
}

// A typo must not look like a revocation.
func TestRevokingNothingIsAnError(t *testing.T) {
	t.Parallel()
	c, ctx := apitest.Start(t, alone(api.Limits{})), t.Context()
	c.Vault("ml")
	pipelines := c.Engineer.Pipelines()
	for _, n := range []string{"train", "eval"} {
		must(c.Engineer.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: "ml/" + n}))
		must(pipelines.CreatePipeline(ctx, &hizov1.CreatePipelineRequest{Vault: "ml", Name: n, Identities: []string{n}}))
	}
	must(pipelines.SetUsers(ctx, &hizov1.SetUsersRequest{Vault: "ml", Name: "train", Users: []string{"group/vision"}}))
	revoke := func(req *hizov1.RevokeLeasesRequest, opts ...grpc.CallOption) error {
		return errorOf(c.Engineer.Leases().Revoke(ctx, req, opts...))
	}
	for what, err := range map[string]error{
		"role":     revoke(&hizov1.RevokeLeasesRequest{Role: "ml/typo"}),
		"pipeline": revoke(&hizov1.RevokeLeasesRequest{Pipeline: "ml/typo"}),
		"workload": revoke(&hizov1.RevokeLeasesRequest{Identity: "workload/ml/typo"}),
		"another pipeline's workload": errorOf(pipelines.SetIdentities(ctx,
			&hizov1.SetIdentitiesRequest{Vault: "ml", Name: "train", Remove: []string{"eval"}})),
		"a group's member": errorOf(pipelines.SetUsers(ctx,
			&hizov1.SetUsersRequest{Vault: "ml", Name: "train", Users: []string{"alice"}, Remove: true})),
	} {
		if apitest.Reason(err) != hizov1.ReasonNotFound {
			t.Errorf("%s: %v", what, err)
		}
	}
	for _, req := range []*hizov1.RevokeLeasesRequest{{Pipeline: "ml/train"}, {Claim: "job=1"}} {
		var header metadata.MD
		if err := revoke(req, grpc.Header(&header)); err != nil || len(header.Get(hizov1.MetaNotice)) != 1 {
			t.Errorf("%v has no leases: %v, %v", req, err, header)
		}
	}
}
