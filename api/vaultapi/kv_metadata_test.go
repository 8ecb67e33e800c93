package vaultapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
)

func testMetadata(_ *testing.T, _ *apitest.Cluster, alice caller) {
	const put, patch = `PUT ml/metadata/noted {"custom_metadata":`, `PATCH ml/metadata/noted {"custom_metadata":`
	alice.want(patch+`{}}`, 415)
	alice = alice.with("Content-Type", "application/merge-patch+json")
	alice.want(patch+`{}}`, 404)
	alice.want(put+`{"old":"1"}}`, 204)
	alice.want("GET ml/metadata/noted", 200, `"created_time":"2`, `"current_version":0`,
		`"custom_metadata":{"old":"1"}`, `"versions":{}`)
	alice.want("GET ml/data/noted", 404, none)
	alice.want(`PUT ml/data/noted {"data":{"k":"v"},"options":{"cas":0}}`, 200, `"version":1`)
	alice.want(put+`{"a":"1","b":"2"}}`, 204)
	alice.want(patch+`{"a":null,"c":"3"}}`, 204)
	alice.want(`PUT ml/metadata/noted {"max_versions":0,"delete_version_after":"0s"}`, 204)
	many := `{"0":""`
	for n := range 62 { // exceeds the key limit only together with the two existing keys
		many += fmt.Sprintf(`,"k%d":""`, n)
	}
	for _, bad := range []string{
		many + "}", `{"a":1}`, `{"":"1"}`, `{"a":"\u001b"}`, `{"a":"` + strings.Repeat("x", 513) + `"}`,
		`{},"cas_required":true`,
	} {
		alice.want(patch+bad+"}", 400)
	}
	const custom = `"custom_metadata":{"b":"2","c":"3"}`
	alice.want("GET ml/data/noted", 200, custom, `"version":1`)
	alice.want("DELETE ml/data/noted", 204)
	alice.want("GET ml/data/noted", 404, custom)
	for range 2 { // once for a secret with a version, once for one without
		alice.want("DELETE ml/metadata/noted", 204)
		alice.want("GET ml/metadata/noted", 404, none)
		alice.want(put+`{"a":"1"}}`, 204)
	}
	alice.want("PUT mistyped/metadata/noted {}", 400)
}
