package agentvault

import (
	"context"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

func TestDenialsAreForbidden(t *testing.T) {
	tls := httptest.NewTLSServer(nil) // only for a CA certificate: without a token, nothing is sent
	tls.Close()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: tls.Certificate().Raw})
	for denial, methods := range map[error][]string{
		client.ErrNoToken: {http.MethodGet, http.MethodPost, http.MethodDelete},
		&client.Error{Reason: "A_NEW_REASON", Code: codes.FailedPrecondition}: {http.MethodGet},
	} {
		cluster, err := client.New(client.Config{
			Addrs: []string{"127.0.0.1:1"}, CA: ca, Token: func(context.Context) (string, error) { return "", denial },
		})
		if err != nil {
			t.Fatal(err)
		}
		v := &Handler{
			Cluster: cluster, Log: slog.New(slog.DiscardHandler), ForwardWrites: true,
			Admit: func(*http.Request) error { return nil },
		}
		for _, method := range methods {
			w, body := httptest.NewRecorder(), strings.NewReader(`{"data": {"a": "b"}}`)
			v.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), method, "/v1/ml/data/db", body))
			if w.Code != http.StatusForbidden {
				t.Errorf("%s after %v: %d %s", method, denial, w.Code, w.Body)
			}
		}
		if err := cluster.Close(); err != nil {
			t.Error(err)
		}
	}
}

// hugeFolder is a fake connection that lists 30,000 secrets in the folder "big". Storing that many in
// a real cluster would take too long.
type hugeFolder struct {
	grpc.ClientConnInterface
	listed int
}

func (f *hugeFolder) Invoke(_ context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	if page, ok := reply.(*hizov1.ListSecretsResponse); ok {
		for range 1000 {
			f.listed++
			page.Items = append(page.Items, &hizov1.ListSecretsResponse_Item{Path: fmt.Sprintf("big/%0100d", f.listed)})
		}
		page.More = f.listed < 30_000
	}
	return nil
}

// The gateway shares this handler between teams.
func TestListIsBounded(t *testing.T) {
	v := &Handler{
		Cluster: &hugeFolder{}, Log: slog.New(slog.DiscardHandler), Admit: func(*http.Request) error { return nil },
	}
	w := httptest.NewRecorder()
	v.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "LIST", "/v1/ml/metadata/big", nil))
	if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), "hizo secret list") {
		t.Errorf("status %d with %d bytes", w.Code, w.Body.Len())
	}
}
