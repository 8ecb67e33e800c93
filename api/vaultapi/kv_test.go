package vaultapi_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm/fsmtest"
)

const none = `{"errors":[]}`

func TestKV(t *testing.T) {
	t.Parallel()
	c, alice := start(t, apitest.Options{Limits: api.Limits{ListPage: 2}})
	for name, test := range map[string]func(*testing.T, *apitest.Cluster, caller){
		"values": testValues, "cas": testCAS, "patch": testPatch, "versions": testVersions, "purge": testPurge,
		"list":   testList,
		"mounts": testMounts, "permissions": testPermissions, "bad input": testBadInput, "metadata": testMetadata,
		"capabilities": testCapabilities, "missing": testOnlySecretsAreMissing, "other mounts": testOtherMounts,
		"settings": testSettingsAreReadBack, "ambiguous": testAmbiguousPaths, "expired": testExpiredFieldIsRead,
	} {
		t.Run(name, func(t *testing.T) {
			alice.t = t
			test(t, c, alice)
		})
	}
	fsmtest.Check(t, c.Leader().Store())
}

func testExpiredFieldIsRead(t *testing.T, c *apitest.Cluster, alice caller) {
	secrets := c.Engineer.Secrets()
	must(secrets.Put(t.Context(), &hizov1.PutRequest{
		Vault: "ml", Path: "expired", Fields: map[string][]byte{"key": []byte("value")}, ExpiresUnix: 1,
	}))
	versions := must(secrets.Versions(t.Context(), &hizov1.VersionsRequest{Vault: "ml", Path: "expired"}))
	if due := versions.GetSummary().GetDue(); due != "expired" {
		t.Fatalf("the secret's state is %q", due)
	}
	alice.want("GET ml/data/expired", 200, `"data":{"data":{"key":"value"}`, `"deletion_time":"","destroyed":false`)
}

func testValues(t *testing.T, c *apitest.Cluster, alice caller) {
	const data = `{"big":12345678901234567890.10,"empty":"","list":[1,"a"],"no":false,"null":null,"object":{"a":{"b":"<"}},"quoted":"5","text":"é😀\n\"\\ud800\u0000:"}`
	alice.want(`PUT ml/data/types {"unknown":1,"data":`+data+`}`, 200, `"data":{"version":1,"created_time":"2`)
	alice.want("GET ml/data/types", 200, `"data":{"data":`+data+`,"metadata":{"version":1`,
		`Z","deletion_time":"","destroyed":false`,
		`"lease_id":"","renewable":false,"lease_duration":0`, `"wrap_info":null,"warnings":null,"auth":null`)
	fields := must(c.Engineer.Secrets().Reveal(t.Context(),
		&hizov1.RevealRequest{Vault: "ml", Path: "types"})).GetFields()
	if string(fields["quoted"]) != "5" || string(fields["no"]) != "false" {
		t.Errorf("gRPC reads %q", fields)
	}
	alice.with("Content-Type", "application/x-www-form-urlencoded").want(
		`POST ml/data/x%2Fy {"data":{"k":"\ud83d\ude00"}}`, 200)
	alice.as("").with("Authorization", "Bearer "+alice.token).want("GET ml/data/x/y?version=0", 200, `{"k":"😀"}`)
	alice.as("").with("Authorization", "bearer "+alice.token).want("GET ml/data/x/y", 200)
	alice.want(`PUT ml/data/empty {"data":{},"options":null}`, 200)
	alice.want("GET ml/data/empty", 200, `"data":{"data":{},`)
	c.Put("ml", "binary", "keystore", "\xff")
	alice.want("GET ml/data/binary", 400, "keystore")
	alice.want("GET ml/data/absent", 404, none)
	alice.want("GET ml/data/types?version=2", 404, none)
}

func testCAS(_ *testing.T, c *apitest.Cluster, alice caller) {
	const create = `PUT ml/data/cas {"data":{"a":1,"b":2,"c":3},"options":{"cas":0}}`
	alice.want(create, 200, `"version":1`)
	alice.want(create, 200, `"version":1`)
	alice.as(c.Login("alice").Token).want(create, 400, "check-and-set")
	alice.want(`PUT ml/data/cas {"data":{"a":2},"options":{"cas":0}}`, 400, "check-and-set")
	alice.want(`PUT ml/data/cas {"data":{"a":2},"options":{"cas":"1"}}`, 200, `"version":2`)
	alice.want(create, 200, `"version":1`)
	alice.want(`PUT ml/data/cas {"data":{"a":3}}`, 200, `"version":3`)
	alice.want(`PUT ml/data/cas {"data":{"a":3},"options":{"cas":2}}`, 400, "check-and-set")
	alice.want(`PUT ml/delete/cas {"versions":[1]}`, 204)
	alice.want(create, 400, "check-and-set")
}

func testPatch(_ *testing.T, _ *apitest.Cluster, alice caller) {
	alice.want(`PATCH ml/data/patch {"data":{"a":"1"}}`, 415)
	alice = alice.with("Content-Type", "application/merge-patch+json")
	alice.want(`PATCH ml/data/patch {"data":{"a":"1"}}`, 404, none)
	alice.want(`PUT ml/data/patch {"data":{"a":1,"b":"2","o":{"x":1,"y":2},"s":"{\"x\":1}"}}`, 200)
	alice.want(`PATCH ml/data/patch {"data":{"b":null,"absent":null,"o":{"y":null,"z":{"n":null}},"s":{"y":1}}}`, 200,
		`"version":2`)
	alice.want("GET ml/data/patch", 200, `{"a":1,"o":{"x":1,"z":{}},"s":{"y":1}}`)
	alice.want(`PATCH ml/data/patch {"data":{"a":2},"options":{"cas":1}}`, 400, "check-and-set")
	for range 2 {
		alice.want(`PATCH ml/data/patch {"data":{"a":null,"o":{"x":2}},"options":{"cas":2}}`, 200, `"version":3`)
	}
	alice.want(`PATCH ml/data/patch {"data":{"o":null,"s":null}}`, 200, `"version":4`)
	alice.want("GET ml/data/patch", 200, `"data":{},`)
}

func testVersions(_ *testing.T, c *apitest.Cluster, alice caller) {
	c.Put("ml", "v", "k", "one")
	c.Put("ml", "v", "k", "two")
	alice.want("DELETE ml/data/v", 204)
	alice.want("GET ml/data/v", 404, `"data":{"data":null,"metadata":{"version":2`, `"deletion_time":"2`)
	alice.want("GET ml/data/v?version=1", 200, "one")
	alice.want(`PUT ml/destroy/v {"versions":["1",1,9]}`, 204)
	alice.want(`POST ml/undelete/v {"versions":[1,"2"]}`, 204)
	alice.want(`POST ml/delete/v {"versions":[1,9]}`, 204)
	alice.want("GET ml/data/v", 200, "two")
	alice.want("GET ml/data/v?version=1", 404, `"destroyed":true`)
	alice.want(`PUT ml/destroy/v {"versions":[2]}`, 204)
	alice.want("GET ml/metadata/v", 200, `"current_version":2`, `"delete_version_after":"0s"`,
		`"versions":{"1":{"created_time":"2`)
	alice.want("DELETE ml/data/absent", 204)
	alice.want("DELETE mistyped/data/v", 400)
}

func testPurge(t *testing.T, c *apitest.Cluster, alice caller) {
	const create = `PUT ml/data/purge/a {"data":{"k":"new"},"options":{"cas":0}}`
	alice.want(create, 200)
	c.Put("ml", "purge/a", "k", "old")
	for range 2 {
		alice.want("DELETE ml/metadata/purge/a", 204)
	}
	alice.want("GET ml/metadata/purge/a", 404, none)
	alice.want("LIST ml/metadata/purge", 404, none)
	if _, kept := c.Leader().Store().VersionData("ml", "purge/a", 2); kept {
		t.Error("a ciphertext is left")
	}
	alice.want(create, 200, `"version":1`)
	alice.want("GET ml/data/purge/a", 200, "new")
	alice.want("GET ml/data/purge/a?version=2", 404, none)
}

func testList(_ *testing.T, c *apitest.Cluster, alice caller) {
	c.Vault("tree")
	alice.want("LIST tree/metadata", 404, none)
	for _, path := range []string{"a", "a-b", "a/1", "a/2", "a/3", "a/4/x", "a/é", "a0", "b/c"} {
		c.Put("tree", path, "k", "v")
	}
	for _, line := range []string{
		"LIST tree/metadata", "LIST tree/metadata/", "GET tree/metadata?list=true", "GET tree/metadata/?list=1",
	} {
		alice.want(line, 200, `{"keys":["a","a-b","a/","a0","b/"]}`)
	}
	alice.want("LIST tree/metadata/a/", 200, `{"keys":["1","2","3","4/","é"]}`)
	alice.want("LIST tree/metadata/a0", 404, none)
}

// recorded reports whether the newest record of an action was made over HTTP, and has this reason.
func recorded(t *testing.T, c *apitest.Cluster, action, decision, reason string) bool {
	found := must(c.Engineer.Audit().Search(t.Context(), &hizov1.SearchRequest{
		Action: action, Decision: decision, Limit: 1,
	}))
	return slices.ContainsFunc(found.GetRecords(), func(r *hizov1.AuditRecord) bool {
		return r.GetClaims()["protocol"] == "http" && strings.Contains(r.GetReason(), reason)
	})
}

func testMounts(_ *testing.T, c *apitest.Cluster, alice caller) {
	c.Put("ml", "a/b", "k", "v")
	for _, path := range []string{"ml", "ml/", "ml/a/b", "ml/data/a"} {
		alice.want("GET sys/internal/ui/mounts/"+path, 200, `"path":"ml/"`, `"options":{"version":"2"}`, `"type":"kv"`)
	}
	alice.want("GET sys/internal/ui/mounts/absent/a", 403)
	alice.want("GET sys/mounts", 200, `"data":{"ml/":{`, `,"ml/":{`)
	alice.want("GET sys/mounts", 200, `"uuid":"`) // required by vaultrs 0.8.0 (MountResponse)
}

func testPermissions(t *testing.T, c *apitest.Cluster, alice caller) {
	c.Put("ml", "db", "password", "hunter2")
	job := alice.as(c.Workload("ml/job",
		`permit(principal == Hizo::Workload::"ml/job", action in [Hizo::Action::"inject", Hizo::Action::"versions"], resource);`).Token)
	job.want("GET ml/data/db", 403, `["permission denied",`, "hizo agent", "hizo run")
	job.want("GET ml/metadata/db", 200)
	job.want("GET sys/internal/ui/mounts/ml/db", 200)
	auditor := alice.as(c.User("anna", "Auditor").Token)
	auditorGets := map[string]int{
		"LIST ml/metadata": 200, "GET sys/mounts": 200,
		"PUT ml/config": 204, // only checks that the vault exists, and never changes anything
	}
	for _, who := range []caller{
		job, alice.as(c.User("bob", "Operator").Token), auditor, alice.as(""), alice.as("root"),
	} {
		for _, line := range []string{
			"GET ml/data/db", "GET ml/data/absent", `PUT ml/data/db {"data":{}}`,
			`PATCH ml/data/db {"data":{"password":{}}}`, "DELETE ml/data/db",
			"DELETE ml/metadata/db", `PUT ml/destroy/db {"versions":[1]}`, "LIST ml/metadata", "PUT ml/config",
			"GET sys/mounts",
			"PUT ml/metadata/db {}",
		} {
			if code, ok := auditorGets[line]; ok && who.token == auditor.token {
				who.want(line, code)
				continue
			}
			who.with("Content-Type", "application/merge-patch+json").want(line, 403, "permission denied")
		}
	}
	alice.want("GET ml/data/db", 200, "hunter2", `"version":1`)
	if !recorded(t, c, "reveal", "allowed", "") || !recorded(t, c, "reveal", "denied", "") {
		t.Error("a reveal is not audited as one over HTTP")
	}
	must(c.Engineer.Secrets().Reveal(t.Context(), &hizov1.RevealRequest{Vault: "ml", Path: "db"}))
	if recorded(t, c, "reveal", "allowed", "") {
		t.Error("a reveal over gRPC is audited as one over HTTP")
	}
	alice.with("X-Vault-Wrap-TTL", "60").want("GET ml/data/db", 400)
	alice.with("X-Vault-Inline-Auth-Path", "auth/jwt/login").want("GET ml/data/db", 400)
	alice.with("X-Vault-Namespace", "other").want("GET ml/data/db", 400, "namespace")
	alice.with("X-Vault-Namespace", "").want("GET ml/data/db", 200)
}

func testBadInput(t *testing.T, c *apitest.Cluster, alice caller) {
	c.Vault("wrong")
	const put = "PUT wrong/data/a "
	for status, lines := range map[int][]string{
		400: {
			put, put + "null", put + "hunter2", put + `["hunter2"]`, put + `{"data":"hunter2"}`,
			put + `{"DATA":{"k":"hunter2"}}`,
			put + `{"data":{"k":"hunter2"}} {}`, put + `{"data":{"k":"hunter2","\u006b":""}}`,
			put + `{"data":{},"data":{}}`,
			put + `{"data":{"k":[{"hunter2":1,"hunter2":2}]}}`, put + `{"data":{"k":"hunter2\ud800"}}`,
			put + `{"data":{"k":"\udc00\ud800"}}`,
			put + "{\"data\":{\"k\":\"hunter2\xff\"}}", put + `{"data":{"a b":"hunter2"}}`,
			put + `{"data":{},"options":"hunter2"}`,
			put + `{"data":{},"options":{"cas":"hunter2"}}`, put + `{"data":{},"options":{"cas":4294967296}}`,
			put + `{"data":{"k":` + strings.Repeat("[", 100) + strings.Repeat("]", 100) + `}}`,
			`PUT wrong/data/x/../a {"data":{}}`, `PUT wrong/data/%2e%2e/a {"data":{}}`,
			`PUT wrong/data/a%252Fb {"data":{}}`,
			`PUT wrong/data//a {"data":{}}`, `PUT wrong/data/a/ {"data":{}}`, `PUT wrong/data/a%00 {"data":{}}`,
			`PUT WRONG/data/a {"data":{}}`,
			"GET wrong/data/a?version=-1", "GET wrong/data/a?version=1&version=2", "LIST wrong/metadata//",
			`PUT wrong/delete/a {"versions":[]}`, `PUT wrong/destroy/a {"versions":["hunter2"]}`,
			`PUT auth/userpass/login/alice {"password":["hunter2"]}`,
			`PUT auth/userpass/login/%ff {"password":"hunter2"}`,
			`PUT auth/jwt/login {"jwt":"hunter2"}`, `PUT auth/token/renew-self {"increment":"hunter2"}`,
			"GET wrong", "GET sys/raw/a", "PUT auth/aws/login {}", "PUT auth/ci/gitlab/login {}",
			"PUT auth/userpass/x/login/alice {}",
		},
		405: {
			"TRACE wrong/data/a", "GET wrong/destroy/a", "PUT sys/mounts/x {}", "PUT sys/policies/acl/x {}",
			"PUT auth/token/create {}",
		},
		413: {put + `{"data":{"k":"` + strings.Repeat("x", 513<<10) + `"}}`, put + strings.Repeat(" ", 10<<20)},
	} {
		for _, line := range lines {
			if r := alice.want(line, status, `{"errors":["`); strings.Contains(r.text, "hunter2") {
				t.Errorf("an error quotes a value: %s", r.text)
			}
		}
	}
	alice.want("LIST wrong/metadata", 404, none)
	alice.at(alice.addr+"/").want("GET sys/health", 400, "VAULT_ADDR")
	alice.at(alice.addr+"/vault").want("GET ml/data/db", 400, "VAULT_ADDR")
	plain := must(alice.client.Get("http://" + alice.addr + "/v1/sys/health"))
	defer plain.Body.Close()
	if plain.StatusCode != 400 {
		t.Errorf("a request without TLS: %s", plain.Status)
	}
}
