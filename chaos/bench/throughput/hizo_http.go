package throughput

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/baseline"
)

// httpReads names the HTTP read operations, in the order of the report. "json" is a Reveal call in
// JSON encoding, and "kv" is a read through the Vault API. The digit is the HTTP version.
var httpReads = []string{"json1", "json2", "kv1", "kv2"}

// httpOperations returns the operations named in httpReads. With HTTP/1.1 each client has its own
// connection.
func (h *hizoCluster) httpOperations(leader string, ca []byte) map[string]operation {
	ops := make(map[string]operation)
	for _, version := range []string{"1", "2"} {
		var transports []*http.Transport
		for range connections {
			t := &http.Transport{TLSClientConfig: &tls.Config{
				RootCAs: baseline.Pool(ca), ServerName: hizov1.ServerName,
			}, MaxIdleConnsPerHost: 1024}
			t.ForceAttemptHTTP2 = version == "2"
			transports = append(transports, t)
		}
		ops["json"+version] = func(ctx context.Context, client, i int) error {
			body := `{"vault":"bench","path":"` + keyName(client, i, h.keys) + `","field":"value"}`
			return h.fetch(ctx, transports[client%connections], http.MethodPost,
				leader+hizov1.SecretService_Reveal_FullMethodName, body)
		}
		ops["kv"+version] = func(ctx context.Context, client, i int) error {
			return h.fetch(ctx, transports[client%connections], http.MethodGet,
				leader+"/v1/bench/data/"+keyName(client, i, h.keys), "")
		}
	}
	return ops
}

// fetch sends a request, and checks the value in the Reveal or KV response.
func (h *hizoCluster) fetch(ctx context.Context, t *http.Transport, method, url, body string) error {
	req, err := http.NewRequestWithContext(ctx, method, "https://"+url, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+h.token)
	if body != "" {
		req.Header.Set("Content-Type", "application/json")
	}
	resp, err := t.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	var got struct {
		Text struct{ Value string }
		Data struct{ Data struct{ Value string } }
	}
	if json.Unmarshal(data, &got) != nil || got.Text.Value+got.Data.Data.Value != string(h.value) {
		return fmt.Errorf("%s: %s: %s", url, resp.Status, data)
	}
	return nil
}
