package vaultapi_test

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
)

// Clients discard the message of a 404: the Vault 2.0.1 CLI prints "No value found", and
// pydantic-settings-vault 2.1.1 uses the field's default. So the API must return 404 only for a
// missing secret.
func testOnlySecretsAreMissing(t *testing.T, _ *apitest.Cluster, alice caller) {
	for _, path := range strings.Fields(`database/creds/ro transit/keys/k transit/config pki/cert/ca cubbyhole/a
		identity/entity/name/a@b absent/data/a absent/kv/metadata/a Team_KV/data/a ml/subkeys/a ml/kv/subkeys/a
		ml/detailed-metadata/a ml/metadata/a?scan=true ml/data/a?read_snapshot_id=1 sys/policies/acl sys/auth
		sys/mounts/ml/tune sys/internal/ui/mounts sys/leases/lookup/a auth/approle/role/a auth/token/accessors
		auth/ldap/login/a`) {
		for _, verb := range []string{"GET", "LIST", "PUT", "DELETE"} {
			if r := alice.try(verb + " " + path + " {}"); r.status != 400 && r.status != 405 {
				t.Errorf("%s %s: %d %s", verb, path, r.status, r.text)
			}
		}
	}
	// Airflow's hashicorp provider 4.8.4 asks for every variable, such as "batch size". Vault 2.0.1
	// responds with 404 (observed).
	for _, line := range []string{
		"GET ml/data/variables/batch%20size", "GET ml/variables/a@b", "GET ml/metadata/-a", "LIST ml/metadata/a%20b",
		"GET ml/absent", "LIST ml/absent", "GET ml/kv/data/absent",
	} {
		alice.want(line, 404, none)
	}
}

// Clients of a KV version 1 mount, and of a mount with a slash (tellerops/teller#277), get the
// responses of Vault 2.0.1. It accepts Spring's lists and .NET's sections as keys (observed).
func testOtherMounts(_ *testing.T, c *apitest.Cluster, alice caller) {
	c.Vault("team")
	c.Put("team", "db", "password", "other")
	alice.want(`PUT team/kv/data/db {"data":{"password":"a","kafka.servers[0]":"k","A:B":1}}`, 200)
	const data = `{"A:B":1,"kafka.servers[0]":"k","password":"a"}`
	alice.want("GET team/kv/data/db", 200, `"data":{"data":`+data)
	alice.want("GET team/kv/db", 200, `"data":`+data)
	alice.want("LIST team/kv/metadata", 200, `{"keys":["db"]}`)
	alice.want("LIST team/", 200, `{"keys":["db","kv/"]}`)
	alice.with("X-Vault-Request", "true").want("GET sys/internal/ui/mounts/team/kv", 200, `"path":"team/kv/"`)
	alice.want("GET sys/internal/ui/mounts/team/kv/db", 200, `"path":"team/"`)
	alice.want(`PUT team/kv/db {"password":"b"}`, 405, "version 2")
	alice.want("DELETE team/kv/data/db", 204)
	alice.want("GET team/kv/db", 404, none)

	c.Put("team", "config", "password", "c")
	alice.want("GET team/config", 400, "team/data/config")
}

// The Vault 2.0.1 CLI looks up the value of -mount, and appends its path argument to the mount that
// the server returns. `vault read` and `vault delete` send their path unchanged (observed). hvac
// 2.4.0 reads a mount's settings at MOUNT/config.
func testAmbiguousPaths(_ *testing.T, c *apitest.Cluster, alice caller) {
	c.Vault("two")
	for _, path := range strings.Fields("kv m m/metadata m/data m/destroy x/db x/data/db x/metadata/db app/config") {
		c.Put("two", path, "path", path)
	}
	const lookup = "GET sys/internal/ui/mounts/two/"
	cli := alice.with("X-Vault-Request", "true")
	cli.want(lookup+"kv", 200, `"path":"two/kv/"`)
	cli.want(lookup+"m", 200, `"path":"two/m/"`)
	alice.want(lookup+"m", 200, `"path":"two/"`)
	cli.want(lookup+"x/data/db", 200, `"path":"two/x/"`)
	for _, line := range []string{
		lookup + "x/data", lookup + "absent/data", lookup + "data/absent", "GET two/x/data/metadata/db",
		`PUT two/a/data/b/data/c {"data":{"a":"b"}}`,
		"GET two/x/data/db", "GET two/m/metadata", "LIST two/x/metadata", "DELETE two/m/data",
		`PUT two/x/data/db {"data":{"a":"b"}}`, `PUT two/m/destroy {"versions":[1]}`, "DELETE two/m/metadata",
	} {
		cli.want(line, 400, "ambiguous", "-mount=two")
	}
	// This caller may not check whether the secret with the conflicting path exists, so the
	// responses must not reveal that.
	narrow := alice.as(c.User("carol", "SecurityEngineer").Token)
	c.Workload("ml/unused", `forbid(principal == Hizo::User::"carol", action == Hizo::Action::"versions",
		resource in Hizo::Vault::"two") when { resource.path like "*/*" };`)
	for _, path := range []string{"m", "kv"} {
		narrow.want("GET two/"+path+"/metadata", 200)
		narrow.want("DELETE two/"+path+"/data", 403, "-mount=two")
	}
	narrow.want("DELETE two/data/kv", 204)
	alice.want("DELETE two/kv/metadata", 204)
	for _, path := range []string{"m", "m/metadata", "x/db", "x/data/db"} {
		alice.want("GET two/data/"+path, 200, `{"path":"`+path+`"}`)
	}

	for _, path := range strings.Fields("kv/config database/creds/ro a/static-creds/ro transit/keys/k pki/cert/ca") {
		alice.want("GET two/"+path, 400, "unsupported")
	}
	for _, path := range strings.Fields("data/kv/config kv/data/creds/ro config/key keys/k myconfig") {
		alice.want("GET two/"+path, 404, none)
	}
	alice.want("GET two/app/config", 200)
}

// If a setting reads back differently from how it was written, Terraform's Vault provider 5.9.0
// plans a change after every apply (observed with vault_kv_secret_backend_v2).
func testSettingsAreReadBack(_ *testing.T, c *apitest.Cluster, alice caller) {
	c.Put("ml", "settings", "k", "v")
	alice = alice.with("Content-Type", "application/merge-patch+json")
	for _, line := range []string{"POST ml/config", "POST ml/metadata/settings", "PATCH ml/metadata/settings"} {
		for _, setting := range []string{`"max_versions":0`, `"cas_required":false`, `"delete_version_after":"0s"`} {
			alice.want(line+" {"+setting+"}", 204)
			alice.want("GET "+strings.Fields(line)[1], 200, setting)
		}
		for _, setting := range []string{
			`"max_versions":1`, `"max_versions":10`, `"max_versions":100`, `"cas_required":true`,
			`"delete_version_after":"1h"`, `"delete_version_after":"500ms"`, `"delete_version_after":60`,
			`"metadata_cas_required":true`, `"password":"a KV version 1 write"`,
		} {
			alice.want(line+" {"+setting+"}", 400)
		}
	}
	alice.want(`POST ml/config {"custom_metadata":{"a":"b"}}`, 400)
}
