package apierror

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/grpc/codes"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/testenv"
)

var update = flag.Bool("update", false, "rewrite docs/reference/errors.md")

// httpStatus returns the HTTP status with which the Connect protocol reports a gRPC code.
func httpStatus(t *testing.T, code codes.Code) int {
	request, response := httptest.NewRequest(http.MethodPost, "/", nil), httptest.NewRecorder()
	request.Header.Set("Content-Type", "application/json")
	if err := connect.NewErrorWriter().Write(response, request, connect.NewError(connect.Code(code), nil)); err != nil {
		t.Fatal(err)
	}
	return response.Code
}

// docs/reference/errors.md and the OpenAPI document must list exactly the reasons that exist.
func TestReference(t *testing.T) {
	names := slices.Sorted(maps.Keys(reasons))
	sentence := func(s string) string { return strings.ToUpper(s[:1]) + s[1:] + "." }
	table := "\n|Reason|gRPC code|HTTP status|Meaning|What to do|\n|---|---|---|---|---|\n"
	for _, name := range names {
		r := reasons[name]
		status := httpStatus(t, r.code)
		if name == hizov1.ReasonUnknownOutcome { // see abortIfOutcomeUnknown in package server
			status = httpStatus(t, codes.Aborted)
		}
		meaning, remedy, ok := strings.Cut(r.next, ": ")
		if !ok {
			remedy = "retry if needed"
		}
		table += fmt.Sprintf("|`%s`|%s|%d|%s|%s|\n", name, r.code, status, sentence(meaning), sentence(remedy))
	}
	testenv.CheckPage(t, "../../docs/reference/errors.md", table, *update)

	text, err := os.ReadFile("../server/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	var at any
	if err := json.Unmarshal(text, &at); err != nil {
		t.Fatal(err)
	}
	const path = "components schemas Error properties details items properties debug properties reason enum"
	for key := range strings.FieldsSeq(path) {
		at = at.(map[string]any)[key]
	}
	if fmt.Sprint(at) != fmt.Sprint(names) {
		t.Errorf("tools/protoc-gen-openapi/base.json lists the reasons %v, want %v", at, names)
	}
}
