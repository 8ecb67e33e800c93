package isolation

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
)

// Each test in this file tries one attack path by which team a's SecurityEngineer (its lead) could
// gain access to team b. The tests of package api cover the other attack paths.

const (
	denied          = hizov1.ReasonPermissionDenied
	invalid         = hizov1.ReasonInvalid
	unauthenticated = hizov1.ReasonUnauthenticated
)

// tryPath runs an attack test with teams a and b. It then checks that team b's job can still log in
// and get its values.
func tryPath(t *testing.T, test func(a, b *team)) {
	simulate(t, func(t *testing.T, idp *issuertest.Provider) {
		l := startLab(t, idp, nil)
		l.setUp()
		l.a.populate()
		l.b.populate()
		test(l.a, l.b)
		l.b.must(lead, "AuthService/WhoAmI", ``)
		l.b.must(job, "SecretService/Inject", `pipeline:true `+execution)
		got := l.b.must(anonymous, "SecretService/Start",
			`jwt{token:"$JWT" workload:"$v" client_key:"$ClientKey"} inject{pipeline:true `+execution+`}`)
		if got.field("inject.pipeline") != "team-b/p" || got.field("inject.principal") != "workload/team-b/job" {
			t.Errorf("escalation: b's job gets %s", got)
		}
	})
}

// rejects checks that a request fails with a reason.
func (t *team) rejects(reason string, who role, method, request string) {
	t.t.Helper()
	if got := t.try(who, method, request); got.reason != reason {
		t.t.Errorf("escalation: %s: got %s, want %s", call{who: who, method: method, request: request}, got, reason)
	}
}

func TestPath01_ReferenceToAnotherVault(t *testing.T) {
	tryPath(t, func(a, b *team) {
		set := func(variable, reference string) string {
			return `vault:"$v" name:"p" set{name:"` + variable + `" reference:"` + reference + `"}`
		}
		for _, request := range []string{
			set("X", "hizo://team-b/db#password"), set("X", "hizo://team-b/db#password@1"),
			set("X", "x{hizo://$v/db#password}{hizo://team-b/db#password}"), set("*", "hizo://team-b/db#*"),
			set("X", "hizo-lease://team-b/db#password"), set("X", "x{hizo-lease://team-b/db#password}"),
			set("X", "hizo-connect://team-b/db"),
		} {
			a.rejects(denied, lead, "PipelineService/SetVariables", request)
			a.rejects(denied, admin, "PipelineService/SetVariables", request)
		}
		// Sharing a secret does not share a lease role or an upstream with the same name. It does
		// not allow a wildcard reference (#*) either.
		b.must(lead, "VaultService/AddShare", `resource:"hizo://$v/db" with:"team-a"`)
		a.must(lead, "PipelineService/SetVariables", set("X", "hizo://team-b/db#password"))
		a.rejects(denied, lead, "PipelineService/SetVariables", set("X", "hizo-lease://team-b/db#password"))
		a.rejects(denied, lead, "PipelineService/SetVariables", set("X", "hizo-connect://team-b/db"))
		a.rejects(denied, lead, "PipelineService/SetVariables", set("*", "hizo://team-b/db#*"))
	})
}

func TestPath02_ForeignWorkloadInPipeline(t *testing.T) {
	tryPath(t, func(a, _ *team) {
		for _, who := range []role{lead, admin} {
			for _, workload := range []string{"team-b/idle", "workload/team-b/idle"} {
				a.rejects(invalid, who, "PipelineService/SetIdentities", `vault:"$v" name:"p" add:"`+workload+`"`)
				a.rejects(invalid, who, "PipelineService/CreatePipeline", `vault:"$v" name:"q" identities:"`+workload+`"`)
			}
		}
	})
}

func TestPath03_CredentialForForeignWorkload(t *testing.T) {
	tryPath(t, func(a, _ *team) {
		a.newCSR()
		a.rejects(denied, lead, "IdentityService/CreateSecretID", `workload:"team-b/job"`)
		a.rejects(denied, lead, "IdentityService/IssueCertificate", `principal:"workload/team-b/job" csr:"$CSR"`)
		binding := `issuer:"ci" workload:"team-b/job" match{name:"sub" value:"$v"}}`
		a.rejects(invalid, lead, "IssuerService/PutBinding", `binding{name:"$v/x" `+binding)
		a.rejects(denied, lead, "IssuerService/PutBinding", `binding{name:"team-b/x" `+binding)
		a.own["SecretID"] = a.must(lead, "IdentityService/CreateSecretID", `workload:"$v/job"`).field("secret_id")
		a.rejects(unauthenticated, anonymous, "AuthService/LoginWorkload",
			`workload:"team-b/job" secret_id:"$SecretID" client_key:"$ClientKey"`)
	})
}

func TestPath04_BindingWithForeignName(t *testing.T) {
	tryPath(t, func(a, _ *team) {
		binding := `issuer:"ci" match{name:"sub" value:"$v"}}`
		a.rejects(denied, lead, "IssuerService/PutBinding", `binding{name:"team-b/job" workload:"job" `+binding)
		a.rejects(invalid, lead, "IssuerService/PutBinding", `binding{name:"team-b/job" workload:"$v/job" `+binding)
		a.rejects(invalid, lead, "IssuerService/PutBinding", `binding{name:"job" workload:"$v/job" `+binding)
		a.rejects(denied, lead, "IssuerService/DeleteBinding", `name:"team-b/job"`)
		a.must(lead, "IssuerService/DeleteBinding", `name:"$v/job"`)
	})
}

func TestPath05_BindingThatMatchesForeignTokens(t *testing.T) {
	tryPath(t, func(a, b *team) {
		a.must(lead, "IssuerService/PutBinding",
			`binding{name:"$v/all" issuer:"ci" workload:"job" match{name:"repository" value:"org/model"}}`)
		request := b.expand(`token:"$JWT" client_key:"$ClientKey"`, nil, 0)
		b.rejects(unauthenticated, anonymous, "AuthService/LoginToken", request)
		got := b.send(call{who: anonymous, method: "AuthService/LoginToken", request: request, pipeline: "team-b/p"})
		if got.reason != "" || got.field("principal") != "workload/team-b/job" {
			a.t.Errorf("escalation: a login that names b's pipeline: %s", got)
		}

		// If a vault is not delegated, its jobs can log in without naming the vault.
		c := a.newTeam("plain", "")
		c.must(admin, "VaultService/CreateVault", `name:"$v"`)
		c.must(admin, "IdentityService/CreateWorkload", `name:"$v/job"`)
		c.must(admin, "IssuerService/PutBinding", `binding{name:"$v/job" issuer:"ci" workload:"job" match{name:"sub" value:"$v"}}`)
		got = c.try(anonymous, "AuthService/LoginToken", `token:"$JWT" client_key:"$ClientKey"`)
		if got.reason != "" || got.field("principal") != "workload/plain/job" {
			a.t.Errorf("escalation: a login that names no vault: %s", got)
		}
	})
}

// The test cluster's policy permits every workload to use everything. A new workload must still be
// unable to reach another team's vault.
func TestPath06_PolicyForEveryWorkload(t *testing.T) {
	tryPath(t, func(a, _ *team) {
		a.must(lead, "IdentityService/CreateWorkload", `name:"$v/new"`)
		a.own["SecretID"] = a.must(lead, "IdentityService/CreateSecretID", `workload:"$v/new"`).field("secret_id")
		a.tokens[a.account(job)] = a.must(anonymous, "AuthService/LoginWorkload",
			`workload:"$v/new" secret_id:"$SecretID" client_key:"$ClientKey"`).field("token")
		for method, request := range map[string]string{
			"SecretService/Inject":            `refs{vault:"$v" path:"db" field:"password"} ` + execution,
			"SecretService/List":              `vault:"$v"`,
			"LeaseService/Issue":              `vault:"$v" role:"db" ` + execution,
			"UpstreamService/ReleaseUpstream": `vault:"$v" name:"db" ` + execution,
			"WatchService/Watch":              `filters{vault:"$v" prefix:true}`,
			"WatchService/RegisterConsumer":   `id:"x" uses{vault:"$v" path:"db"}`,
		} {
			a.must(job, method, request)
			a.rejects(denied, job, method, strings.ReplaceAll(request, "$v", "team-b"))
		}
	})
}

func TestPath07_TakeOverAGrantee(t *testing.T) {
	tryPath(t, func(a, _ *team) {
		a.must(lead, "IdentityService/GrantRole", `role:"PipelineOwner" name:"team-b-lead" vault:"$v"`)
		a.newCSR()
		newLink(a)
		for method, request := range map[string]string{
			"IdentityService/SetPassword":      `name:"team-b-lead" password:"$Password"`,
			"IdentityService/IssueCertificate": `principal:"user/team-b-lead" csr:"$CSR"`,
			"IdentityService/DisableUser":      `name:"team-b-lead"`,
			"IdentityService/Stop":             `principal:"user/team-b-lead"`,
			"IdentityService/RevokeTokens":     `principal:"user/team-b-lead"`,
			"IdentityService/Get":              `principal:"user/team-b-lead"`,
			"IdentityService/ListGrants":       `principal:"user/team-b-lead"`,
			"PasskeyService/CreateLink":        `user:"team-b-lead" code_hash:"$LinkHash" passkey:true`,
			"SSOService/Unbind":                `user:"team-b-lead"`,
		} {
			a.rejects(denied, lead, method, request)
		}
	})
}

func TestPath09_ClusterWideChanges(t *testing.T) {
	tryPath(t, func(a, _ *team) {
		for _, step := range [][2]string{
			{"IdentityService/GrantRole", `role:"SecurityEngineer" name:"$v-lead"`},
			{"IdentityService/GrantRole", `role:"Auditor" name:"$v-lead"`},
			{"IdentityService/RevokeRole", `role:"SecurityEngineer" name:"alice"`},
			{"IdentityService/RevokeRole", `role:"SecurityEngineer" name:"team-b-lead" vault:"team-b"`},
			{"PolicyService/DeletePolicy", `name:"everything"`},
			{"IssuerService/PutIssuer", `issuer{name:"ci" url:"$Issuer" keys:"$JWKS"}`},
			{"VaultService/Delegate", `name:"$v" quota_percent:100 allow:"0.0.0.0/0"`},
		} {
			a.rejects(denied, lead, step[0], step[1])
		}
		a.rejects(invalid, lead, "IdentityService/GrantRole", `role:"Auditor" name:"$v-lead" vault:"$v"`)
	})
}

func TestPath14_StopForeignWorkload(t *testing.T) {
	tryPath(t, func(a, b *team) {
		a.rejects(denied, lead, "IdentityService/Stop", `principal:"workload/team-b/job"`)
		a.rejects(denied, lead, "IdentityService/Stop", `principal:"workload/$v/job" rotate:["$v/key", "team-b/key"]`)
		// A share gives no control over the secret's rotation.
		b.must(lead, "VaultService/AddShare", `resource:"$v" with:"team-a"`)
		a.rejects(denied, lead, "IdentityService/Stop", `principal:"workload/$v/job" rotate:"team-b/key"`)
		settle()
		if got := b.must(lead, "RotationService/Get", `vault:"$v" path:"key"`); got.field("attempts") != "0" {
			a.t.Errorf("escalation: b's secret was rotated: %s", got)
		}
	})
}

// Lists that name no vault must not reveal another team's objects. The counts in these responses
// are compared by TestEveryMethod, and the sys/mounts route is tested in package vaultapi.
func TestPath15_ListsWithoutAVault(t *testing.T) {
	tryPath(t, func(a, b *team) {
		a.must(lead, "RotationService/Pause", `vault:"$v" path:"key"`)
		b.must(lead, "RotationService/Pause", `vault:"$v" path:"key"`)
		b.must(lead, "VaultService/AddShare", `resource:"$v" with:"team-c"`)
		for _, method := range []string{
			"OverviewService/Find", "OverviewService/GetOverview", "VaultService/ListVaults", "VaultService/ListShares",
			"OverviewService/FindSecrets",
			"IdentityService/ListWorkloads", "IdentityService/ListRoles", "IssuerService/ListBindings",
			"PipelineService/ListPipelines", "RotationService/List", "LeaseService/List", "SecretService/ListInjectable",
		} {
			seenByB := ""
			for _, who := range members {
				if got := a.try(who, method, ``).String(); strings.Contains(got, "team-b") {
					a.t.Errorf("escalation: %s sends %s: %s", who, method, got)
				}
				if got := b.try(who, method, ``); got.reason == "" {
					seenByB += got.String()
				}
			}
			if !strings.Contains(seenByB, "team-b") {
				a.t.Errorf("%s shows team b nothing of its own: %s", method, seenByB)
			}
		}
	})
}

func TestPath16_CachedVerdictAfterShareRemoval(t *testing.T) {
	tryPath(t, func(a, b *team) {
		requests := map[role]string{
			job:    `refs{vault:"team-b" path:"db" field:"password"} ` + execution,
			runner: `pipeline:true ` + execution,
		}
		for _, share := range []string{`resource:"$v/db" with:"team-a"`, `resource:"$v" with:"team-a"`} {
			b.must(lead, "VaultService/AddShare", share)
			a.must(lead, "PipelineService/SetVariables",
				`vault:"$v" name:"p" set{name:"X" reference:"hizo://team-b/db#password"}`)
			for who, request := range requests {
				a.must(who, "SecretService/Inject", request)
				a.must(who, "SecretService/Inject", request) // uses the cached verdict
			}
			b.must(lead, "VaultService/RemoveShare", share)
			for who, request := range requests {
				a.rejects(denied, who, "SecretService/Inject", request)
			}
		}
	})
}
