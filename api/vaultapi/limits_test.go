package vaultapi_test

import (
	"context"
	"fmt"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi"
)

// This test measures the memory of the whole process, so it does not run in parallel.
func TestLargeUnauthenticatedBodyIsNotDecoded(t *testing.T) {
	_, alice := start(t, apitest.Options{})
	var fields strings.Builder
	for i := range 130_000 {
		fmt.Fprintf(&fields, `"%x":0,`, i)
	}
	line := `PUT ml/data/a {"data":{` + fields.String() + `"z":0}}`
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	alice.as("").want(line, 403, "permission denied")
	runtime.ReadMemStats(&after)
	took := after.TotalAlloc - before.TotalAlloc
	if t.Logf("%d bytes took %d", len(line), took); took > 32<<20 {
		t.Error("the request took too much memory")
	}
}

// hugeVault is a fake connection that lists 30,000 secrets. Storing that many in a real cluster
// would take too long.
type hugeVault struct {
	grpc.ClientConnInterface
	listed int
}

func (v *hugeVault) Invoke(_ context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	page := reply.(*hizov1.ListSecretsResponse)
	for range 1000 {
		v.listed++
		page.Items = append(page.Items, &hizov1.ListSecretsResponse_Item{Path: fmt.Sprintf("%0100d", v.listed)})
	}
	page.More = v.listed < 30_000
	return nil
}

func TestListIsBoundedInBytes(t *testing.T) {
	w := httptest.NewRecorder()
	vaultapi.Options{}.New(&hugeVault{}).ServeHTTP(w, httptest.NewRequest("LIST", "/v1/ml/metadata", nil))
	if w.Code != 400 || !strings.Contains(w.Body.String(), "hizo secret list") {
		t.Errorf("status %d with %d bytes", w.Code, w.Body.Len())
	}
}
