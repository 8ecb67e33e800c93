package vaultapi_test

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/api/apitest"
)

func testCapabilities(_ *testing.T, c *apitest.Cluster, alice caller) {
	const ask = "POST sys/capabilities-self "
	alice.want(ask+`{"path":"ml/data/a"}`, 200, `"capabilities":["create","delete","patch","read","update"]`)
	alice.want(ask+`{"paths":["ml/metadata/","sys/raw"]}`, 200, `"data":{"ml/metadata/":["list"],"sys/raw":["deny"]}`)
	alice.want(ask+`{"path":"ml/a"}`, 200, `"capabilities":["list","read"]`)
	alice.want(ask+`{}`, 400)
	alice.as("").want(ask+`{"path":"sys/raw"}`, 403)

	reader := alice.as(c.Workload("ml/reader",
		`permit(principal == Hizo::Workload::"ml/reader", action == Hizo::Action::"versions", resource in Hizo::Vault::"ml");`).Token)
	reader.want(ask+`{"paths":["ml/data/a","ml/metadata/a"]}`, 200,
		`"data":{"ml/data/a":["deny"],"ml/metadata/a":["read"]}`)
	for _, path := range []string{"ml", "ml/new", "ml/data/new"} {
		reader.want("GET sys/internal/ui/mounts/"+path, 200, `"path":"ml/`)
	}
	c.Vault("theirs")
	c.Share("theirs", "ml") // so that only the policies decide
	reader.want("GET sys/internal/ui/mounts/theirs/new", 403)

	// `vault kv get -mount=ml db/main` asks for the capabilities on the vault, without the secret's
	// path.
	for i, covered := range []string{
		`resource == Hizo::Secret::"ml/db/main")`,
		`resource in Hizo::Vault::"ml") when { resource.path like "db/*" }`,
		`resource) when { resource.vault == "ml" && ["db/main", "b"].contains(resource.path) }`,
		`resource) when { resource in [Hizo::Secret::"ml/db/main"] }`,
	} {
		who := fmt.Sprint("narrow", i)
		narrow := alice.as(c.Workload("ml/"+who,
			`permit(principal == Hizo::Workload::"ml/`+who+`", action == Hizo::Action::"versions", `+covered+";").Token)
		narrow.want("GET sys/internal/ui/mounts/ml", 200, `"path":"ml/"`)
		narrow.want("GET sys/internal/ui/mounts/theirs", 403)
		narrow.want(ask+`{"path":"ml/metadata/other"}`, 200, `"capabilities":["deny"]`)
	}
	alice.as(c.Workload("ml/nobody", "").Token).want("GET sys/internal/ui/mounts/ml", 403)
}
