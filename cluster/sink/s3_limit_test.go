package sink_test

import (
	"bytes"
	"encoding/pem"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

// The size of S3 responses must be limited, because the server may be hostile. A single user with
// the Auditor role can test a sink against any server, and the S3 library decodes that server's
// responses.
func TestS3ResponsesAreBounded(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write(bytes.Repeat([]byte(" "), 1<<20))
	}))
	defer server.Close()
	sender, err := sink.NewS3(sink.Settings{
		Sink: fsm.Sink{Name: "s", Kind: "s3", LockFor: 86_400_000, Options: fsm.NewTargetOptions(map[string]string{
			"url": server.URL, "bucket": "logs",
			"ca": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})),
		})},
		Credential: secret.New([]byte("aws_access_key_id = a\naws_secret_access_key = b\n")),
		Dial:       outbound.Dial,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer sender.Close()
	if err := sender.Send(t.Context(), sink.Batch{Test: true}); !errors.Is(err, outbound.ErrTooLarge) {
		t.Errorf("got %v", err)
	}
}
