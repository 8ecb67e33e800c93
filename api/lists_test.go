package api_test

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/fsm"
)

// fullList describes a list to test: the response field, the JSON request, and the expected number
// of distinct items.
type fullList struct {
	method, field, request string
	want                   int
}

const (
	inML       = `{"vault": "ml"}`
	ofDB       = `{"vault": "ml", "path": "db"}`
	ofPipeline = `{"vault": "ml", "name": "full"}`
	otherKeys  = 8 // number of non-vault key generations in a new cluster
)

// fullLists describes how to fill each list to its limit. A list without a limit is filled with
// several pages of items.
var fullLists = map[string]struct {
	fill  func(*filler)
	lists []fullList
}{
	"identities": {func(f *filler) { f.workloads(37_000); f.users(2500) }, []fullList{
		{"IdentityService.ListWorkloads", "identities", "{}", 37_000},
		{"IdentityService.ListUsers", "identities", "{}", 2500 + 1},
		{"IdentityService.ListRoles", "bindings", "{}", 2500 + 3},
	}},
	"policies": {fillPolicies, []fullList{
		{"PolicyService.ListPolicies", "policies", "{}", policy.MaxPolicies + len(policy.Shipped())},
	}},
	"federation": {(*filler).federation, []fullList{
		{"IssuerService.ListIssuers", "issuers", "{}", fsm.MaxIssuers},
		{"IssuerService.ListBindings", "bindings", "{}", fsm.MaxClaimBindings},
		// The +1 is for the workload that the bindings refer to, which alice also created.
		{"IdentityService.ListGrants", "grants", `{"principal": "alice"}`, fsm.MaxIssuers + fsm.MaxClaimBindings + 1},
	}},
	"accounts": {(*filler).accounts, []fullList{{"SSOService.ListAccounts", "accounts", "{}", 1100}}},
	"vaults": {(*filler).vaults, []fullList{
		{"VaultService.ListVaults", "vaults", "{}", fsm.MaxKeys - otherKeys},
		{"KeyService.ListKeyRotations", "vaults", "{}", fsm.MaxKeys - otherKeys},
		{"KeyService.ListKeyRotations", "rotations", "{}", fsm.MaxKeys - otherKeys - 1},
	}},
	"shares": {fillShares, []fullList{
		{"VaultService.ListShares", "shares", "{}", fsm.MaxShares},
		{"VaultService.ListShares", "shares", `{"vault": "hr"}`, fsm.MaxShares},
	}},
	"secrets": {fillSecrets, []fullList{
		{"SecretService.List", "items", inML, 2500 + 1},
		{"PolicyService.Who", "secrets", `{"resource": "ml/"}`, 2500 + 1},
		{"SecretService.ListInjectable", "secrets", "{}", 2500 + 1},
		{"SecretService.Versions", "items", ofDB, fsm.MaxVersions},
	}},
	"pipelines": {fillPipelines, []fullList{
		{"PipelineService.ListPipelines", "items", "{}", fsm.MaxPipelines},
		{"PipelineService.GetPipeline", "identities", ofPipeline, fsm.MaxPipelineIdentities},
		{"PipelineService.GetPipeline", "variables", ofPipeline, fsm.MaxPipelineVariables},
		{"PipelineService.GetPipeline", "users", ofPipeline, fsm.MaxPipelineUsers},
		{"PipelineService.GetPipeline", "keys", ofPipeline, fsm.MaxPipelineKeys},
	}},
	"rotations": {fillRotations, []fullList{
		{"RotationService.List", "rotations", "{}", 10 + 1},
		{"RotationService.List", "rotations", inML, 10 + 1},
		{"RotationService.History", "attempts", ofDB, fsm.MaxRotationRecords},
		{"RotationService.Get", "lagging", ofDB, 1000},
		{"WatchService.ListConsumers", "consumers", inML, fsm.MaxConsumers},
	}},
	"leases": {func(f *filler) { f.failedLeases(150, 2500) }, []fullList{
		{"LeaseService.ListRoles", "roles", inML, 150},
		{"LeaseService.ListRoles", "roles", "{}", 150},
		{"LeaseService.List", "leases", "{}", 2500},
		{"LeaseService.List", "leases", `{"identity": "user/alice"}`, 2500},
		{"LeaseService.ListFailed", "leases", "{}", 2500},
	}},
	"upstreams": {fillUpstreams, []fullList{{"UpstreamService.ListUpstreams", "upstreams", inML, fsm.MaxUpstreams}}},
	"backups":   {fillBackups, []fullList{{"BackupService.ListBackups", "backups", "{}", 2500}}},
	"audit":     {fillAudit, []fullList{{"AuditService.Search", "records", `{"action": "long"}`, 1100}}},
}

// shortLists names every list field in a response that fullLists does not cover. The map key is the
// reason why those lists need no pagination.
var shortLists = map[string]string{
	"16 scopes and 256 groups": "SSOProvider.scopes SSOProvider.admit",

	"fixed by the program": "DescribeTargetsResponse.targets RotationTarget.options RotationTarget.Option.choices",

	"fsm.MaxIDKeys and fsm.MaxIDAudiences": "IDProvider.keys Pipeline.audiences",

	"fsm.MaxAllowed, and a few warnings": "Vault.allow DelegateResponse.warnings",
	"one for each limit of a vault":      "Vault.usage",
	"fsm.MaxPipelines, names only":       "RoleResponse.pipelines",
	"a few for each policy":              "Policy.warnings",
	"the groups of one login":            "WhoAmIResponse.groups",
	"fsm.MaxVaultRoles in each vault":    "WhoAmIResponse.vault_roles Identity.vault_roles RoleResponse.writer_paths",

	"the overview has fixed bounds": `GetOverviewResponse.items GetOverviewResponse.checked GetOverviewResponse.unavailable
		GetOverviewResponse.hidden StatusResponse.problems OverviewSummary.hours OverviewSummary.rotations
		OverviewSummary.expiries OverviewSummary.newest OverviewSummary.pipelines
		FindResponse.items FindResponse.closed_vaults FindSecretsResponse.items FindSecretsResponse.counts`,
	"16 sinks and 17 changes, with 16 KiB of options each":             "GetSinksResponse.sinks GetSinksResponse.changes Sink.options",
	"a user has at most 8 passkeys":                                    "Passkeys.passkeys",
	"there are five roles":                                             "LoginResponse.roles WhoAmIResponse.roles Identity.roles RoleResponse.roles",
	"the claims of one token of 16 KiB, and the checks of one binding": "Lease.claims WhoAmIResponse.claims TestBindingResponse.claims TestBindingResponse.checks",
	"part of one record of the log, which has at most 1 MiB": "RevealResponse.fields RevealResponse.text Issuer.audiences Issuer.algorithms Binding.match " +
		"Binding.carry LeaseRole.config Upstream.options Rotation.options AuditRecord.policies AuditRecord.claims ChangeVersionsResponse.versions",
	"as many as the request or the pipeline names": "InjectResponse.values InjectResponse.variables InjectResponse.missing InjectResponse.warnings " +
		"ReencryptResponse.items WatchResponse.Position.secrets InjectResponse.Whole.paths",
	"cut by mostUrgent or abridge, or 10": "WhoCanResponse.paths AccessPath.variables AccessPath.references AccessPath.depends_on " +
		"WhoCanResponse.Secret.paths " +
		"CheckPipelineResponse.variables CheckPipelineResponse.consumers CheckPipelineResponse.warnings CheckPipelineResponse.runs CheckPipelineResponse.denials",
	"the runners of one pipeline":            "CheckPipelineResponse.runners ListPipelinesResponse.Item.runners",
	"a stream sends 256 at a time":           "WatchResponse.events",
	"one hash for each level of the tree":    "ProveResponse.path",
	"one for each of at most 32 key holders": "InitResponse.key_holder_shares KeyHolderSharesResponse.shares",
	"at most 200, and three versions":        "DryRunRotationResponse.findings Rotation.server_may_have",
	"at most 102 for each of two values":     "Rotation.recipients",
	"a few for each node":                    "MembersResponse.members StatusResponse.warnings",
	"pages like Search; the first 1000":      "WhoResponse.releases WhatResponse.values FollowRotationResponse.consumers",
	"at most 8 versions of 512 fields":       "RevealResponse.json_fields FieldsResponse.versions FieldsResponse.fields FieldsResponse.Field.groups",
	"the first 100 of each":                  "GetIdentityResponse.pipelines GetIdentityResponse.policies GetIdentityResponse.credentials GetIdentityResponse.consumers",
	"at most 64 keys":                        "SecretMetadata.custom",
	"seven actions for 32 resources":         "GetPermissionsResponse.items GetPermissionsResponse.Item.actions",
	"one version of 512 fields":              "InjectResponse.Whole.sealed InjectResponse.Whole.json_fields",
	"abridged, see fillPolicies":             "ExplainResponse.policies ExplainResponse.errors ExplainResponse.missing ExplainResponse.only",
}

func TestListsReachTheirLimits_Slow(t *testing.T) {
	for topic, tt := range fullLists {
		t.Run(topic, func(t *testing.T) {
			f := newFiller(t)
			tt.fill(f)
			for _, l := range tt.lists {
				items, err := f.read(l)
				got := len(items)
				slices.Sort(items)
				if different := len(slices.Compact(items)); err != nil || got != l.want || different != l.want {
					t.Errorf("%s has %d %s, %d different ones, want %d: %v", l.method, got, l.field,
						different, l.want, err)
				}
			}
		})
	}
}

// A new list in any response, however deeply nested, needs a line in fullLists or in shortLists.
func TestNoListIsForgotten(t *testing.T) {
	known := make(map[protoreflect.FullName]bool)
	for _, tt := range fullLists {
		for _, l := range tt.lists {
			m := methodNamed(t, l.method)
			known[m.FullName()], known[m.Output().FullName().Append(protoreflect.Name(l.field))] = true, true
		}
	}
	for _, fields := range shortLists {
		for field := range strings.FieldsSeq(fields) {
			known[protoreflect.FullName("hizo.v1."+field)] = true
		}
	}
	var walk func(protoreflect.MessageDescriptor)
	walk = func(m protoreflect.MessageDescriptor) {
		if m == nil || known[m.FullName()] {
			return
		}
		known[m.FullName()] = true
		for i := range m.Fields().Len() {
			field := m.Fields().Get(i)
			if field.Cardinality() == protoreflect.Repeated && !known[field.FullName()] {
				t.Errorf("%s is in neither fullLists nor shortLists", field.FullName())
			}
			walk(field.Message())
		}
	}
	protoregistry.GlobalFiles.RangeFilesByPackage("hizo.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				m := methods.Get(j)
				if strings.HasPrefix(string(m.Name()), "List") && !known[m.FullName()] {
					t.Errorf("%s is not in fullLists", m.FullName())
				}
				walk(m.Output())
			}
		}
		return true
	})
}

func methodNamed(t *testing.T, method string) protoreflect.MethodDescriptor {
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("hizo.v1." + method))
	if err != nil {
		t.Fatal(method, err)
	}
	return d.(protoreflect.MethodDescriptor)
}

func (f *filler) message(d protoreflect.MessageDescriptor) proto.Message {
	kind, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	f.check(err)
	return kind.New().Interface()
}

// read returns all items of a list in encoded form. If the client library does not paginate this
// list automatically, read fetches the remaining pages itself.
func (f *filler) read(l fullList) (items []string, err error) {
	m := methodNamed(f.t, l.method)
	request := f.message(m.Input())
	f.check(protojson.Unmarshal([]byte(l.request), request))
	caller := f.Engineer
	if m.Name() == "ListInjectable" {
		caller = f.Workload("ml/train",
			`permit (principal == Hizo::Workload::"ml/train", action == Hizo::Action::"inject", resource in Hizo::Vault::"ml");`)
	}
	for len(items) <= l.want {
		page := f.message(m.Output())
		if err := caller.Invoke(f.t.Context(), path.Join("/", string(m.Parent().FullName()), string(m.Name())), request,
			page); err != nil {
			return items, err
		}
		list := page.ProtoReflect().Get(m.Output().Fields().ByName(protoreflect.Name(l.field))).List()
		for i := range list.Len() {
			switch item := list.Get(i).Interface().(type) {
			case protoreflect.Message:
				encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(item.Interface())
				f.check(err)
				items = append(items, string(encoded))
			default:
				items = append(items, fmt.Sprint(item))
			}
		}
		if !turnPage(request, page) {
			break
		}
	}
	return items, nil
}

// turnPage updates the request to ask for the next page, and reports whether there is one.
func turnPage(request, page proto.Message) bool {
	switch p := page.(type) {
	case *hizov1.ListSecretsResponse:
		request.(*hizov1.ListSecretsRequest).After = p.Items[len(p.Items)-1].Path
		return p.More
	case *hizov1.ListPipelinesResponse:
		request.(*hizov1.ListPipelinesRequest).After = "ml/" + p.Items[len(p.Items)-1].Name
		return p.More
	case *hizov1.SearchResponse:
		request.(*hizov1.SearchRequest).Before = p.NextBefore
		return p.NextBefore > 0
	case *hizov1.ListLeasesResponse, *hizov1.ListConsumersResponse, *hizov1.ListInjectableResponse:
		r, next := request.ProtoReflect(), p.(interface{ GetNext() string }).GetNext()
		r.Set(r.Descriptor().Fields().ByName("after"), protoreflect.ValueOfString(next))
		return next != ""
	}
	return false
}

func fillPolicies(f *filler) {
	f.check(errorOf(f.Engineer.Identities().CreateWorkload(f.t.Context(),
		&hizov1.CreateWorkloadRequest{Name: "ml/train"})))
	f.policies()
	e, err := f.Engineer.Policies().Explain(f.t.Context(), &hizov1.ExplainRequest{
		Principal: "workload/ml/train", Action: "inject", Resource: "ml/db",
	})
	if rest := fmt.Sprintf("and %d more",
		policy.MaxPolicies*policy.MaxStatements-1000); !slices.Contains(e.GetPolicies(), rest) {
		f.t.Errorf("an explanation has %d lines and does not say %q: %v", len(e.GetPolicies()), rest, err)
	}
}

func fillSecrets(f *filler) {
	put := func(path string) error {
		return errorOf(f.Engineer.Secrets().Put(f.t.Context(), &hizov1.PutRequest{
			Vault: "ml", Path: path, Fields: map[string][]byte{"a": {1}},
		}))
	}
	f.each(2500, func(i int) error { return put(padded(i, name.MaxPath)) })
	for range fsm.MaxVersions {
		f.check(put("db"))
	}
}

func fillPipelines(f *filler) {
	ctx, pipelines := f.t.Context(), f.Engineer.Pipelines()
	f.workloads(fsm.MaxPipelineIdentities)
	create, set := &hizov1.CreatePipelineRequest{Vault: "ml", Name: "full"},
		&hizov1.SetVariablesRequest{Vault: "ml", Name: "full"}
	for i := range fsm.MaxPipelineIdentities {
		create.Identities = append(create.Identities, padded(i, name.MaxWorkload))
	}
	for i := range fsm.MaxPipelineVariables {
		set.Set = append(set.Set, &hizov1.PipelineVariable{
			Name: padded(i, name.MaxVariable), Reference: "hizo://ml/" + padded(i, name.MaxPath) + "#a",
		})
	}
	f.check(errorOf(pipelines.CreatePipeline(ctx, create)))
	for some := range slices.Chunk(set.Set, fsm.MaxPipelineVariables/2) { // two calls, because this many long names don't fit in one audit record
		set.Set = some
		f.check(errorOf(pipelines.SetVariables(ctx, set)))
	}
	allow := &hizov1.SetUsersRequest{Vault: "ml", Name: "full"}
	for i := range fsm.MaxPipelineUsers {
		allow.Users = append(allow.Users, padded(i, name.MaxUser))
	}
	f.apply(len(allow.Users), func(i int) fsm.Body { return &fsm.UserPut{User: fsm.User{Name: allow.Users[i]}} })
	f.check(errorOf(pipelines.SetUsers(ctx, allow)))
	for range fsm.MaxPipelineKeys - 1 {
		f.check(errorOf(pipelines.RotatePipelineKey(ctx, &hizov1.RotatePipelineKeyRequest{
			Vault: "ml", Name: "full", KeepSeconds: 3600,
		})))
	}
	f.each(fsm.MaxPipelines-1, func(i int) error {
		return errorOf(pipelines.CreatePipeline(ctx, &hizov1.CreatePipelineRequest{
			Vault: "ml", Name: padded(i, name.MaxPipeline),
		}))
	})
}

func fillRotations(f *filler) {
	f.rotations(10)
	f.Put("ml", "db", "password", "first")
	f.check(f.propose("user/alice", &fsm.RotationSet{
		Rotation: fsm.Rotation{Vault: "ml", Path: "db", Target: "generated", Every: 1000},
	}))
	f.apply(fsm.MaxRotationRecords, func(i int) fsm.Body {
		return &fsm.RotationFail{Vault: "ml", Path: "db", Message: padded(i, fsm.MaxRotationText), Abandon: true}
	})
	f.consumers("db")
	f.attempt("db", 2)
	var header metadata.MD
	_, err := f.Engineer.Rotations().Get(f.t.Context(), &hizov1.GetRotationRequest{Vault: "ml", Path: "db"},
		grpc.Header(&header))
	if notice := strings.Join(header.Get(hizov1.MetaNotice), ""); !strings.HasPrefix(notice, "19000 more consumers") {
		f.t.Errorf("the notice about consumers that are not shown is %q: %v", notice, err)
	}
}

func fillBackups(f *filler) {
	for i := range 2500 {
		f.check(os.WriteFile(filepath.Join(f.backups, padded(i, 200)+backup.Suffix), nil, 0o600))
	}
}

func fillAudit(f *filler) {
	f.each(1100, func(i int) error {
		long := fsm.Audit{
			Action: "long", Decision: fsm.Allowed, Detail: padded(i, 1024),
			Policies: slices.Repeat([]string{padded(i, 64)}, 32),
		}
		return errorOf(f.Nodes[0].Propose(f.t.Context(),
			fsm.Command{Principal: "user/alice", Audits: []fsm.Audit{long}}))
	})
}
