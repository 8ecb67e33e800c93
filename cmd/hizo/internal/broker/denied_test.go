package broker

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/proxy"
)

// If a request is denied, snapshot_download of huggingface_hub 2.8.0 can return an incomplete
// folder without an error (observed). So the broker lists all denied requests.
func TestDenialsAreListedOnceAndBounded(t *testing.T) {
	var notes strings.Builder
	b := New(Config{Note: func(format string, args ...any) { fmt.Fprintf(&notes, format+"\n", args...) }})
	u := &upstream{b: b}
	b.upstreams[name.Upstream{Vault: "ml", Name: "api"}] = u
	u.recordDenial(errors.New("GET /other"))
	for i := range maxDenied + 7 {
		u.recordDenial(&proxy.NotAllowedError{Request: fmt.Sprint("GET /", i)})
		u.recordDenial(&proxy.NotAllowedError{Request: "GET /0"})
	}
	b.ReportDenials()
	b.ReportDenials()
	if got := notes.String(); strings.Count(got, "GET /") != maxDenied || strings.Count(got, "denied 7 more") != 1 ||
		!strings.HasPrefix(got, "hizo: the option allow of ml/api denied these requests: GET /0, GET /1, ") {
		t.Errorf("got %s", got)
	}
}
