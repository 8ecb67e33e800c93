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
)

// httpReads are the reads over HTTP, in the order of the report. json is Reveal as JSON, and kv a read by Vault's API. The digit is
// the version of HTTP.
var httpReads = []string{"json1", "json2", "kv1", "kv2"}

// overHTTP makes the httpReads. With HTTP/1.1 each client has a connection of its own.
func (h *hizoCluster) overHTTP(leader string, ca []byte) map[string]operation {
	ops := make(map[string]operation)
	for _, version := range []string{"1", "2"} {
		var transports []*http.Transport
		for range connections {
			t := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool(ca), ServerName: hizov1.ServerName}, MaxIdleConnsPerHost: 1024}
			t.ForceAttemptHTTP2 = version == "2"
			transports = append(transports, t)
		}
		ops["json"+version] = func(ctx context.Context, client, i int) error {
			body := `{"vault":"bench","path":"` + keyName(client, i, h.keys) + `","field":"value"}`
			return h.fetch(ctx, transports[client%connections], http.MethodPost, leader+hizov1.SecretService_Reveal_FullMethodName, body)
		}
		ops["kv"+version] = func(ctx context.Context, client, i int) error {
			return h.fetch(ctx, transports[client%connections], http.MethodGet, leader+"/v1/bench/data/"+keyName(client, i, h.keys), "")
		}
	}
	return ops
}

// fetch makes a request, and checks the value in an answer of either kind.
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
