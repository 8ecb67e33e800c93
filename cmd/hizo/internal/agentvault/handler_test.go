package agentvault

import (
	"context"
	"encoding/pem"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/hizo/hizo/api/client"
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
