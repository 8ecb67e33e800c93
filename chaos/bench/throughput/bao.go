package throughput

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// baoCluster is a three-process OpenBao or Vault cluster with Raft storage, TLS and a file audit
// device.
type baoCluster struct {
	system
	procs   processes
	clients []*http.Client // HTTP clients, each with its own connection
	leader  string
	token   string
	value   string
	keys    int
}

type object = map[string]any

func startBao(ctx context.Context, dir string, o options) (_ *baoCluster, err error) {
	b := &baoCluster{value: strings.Repeat("v", o.valueSize), keys: o.keys}
	b.system = system{name: baoName, put: b.write, read: b.get}
	if b.version, err = versionOf(o.bao); err != nil {
		return nil, err
	}
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return nil, err
	}
	pki, err := newPKI(dir)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			b.Close()
		}
	}()
	for range connections {
		b.clients = append(b.clients, &http.Client{
			Transport: &http.Transport{TLSClientConfig: pki.client(), ForceAttemptHTTP2: true},
		})
	}
	addrs := []string{freePort(), freePort(), freePort()}
	b.leader = addrs[0]
	for i, addr := range addrs {
		if err := b.startNode(o.bao, filepath.Join(dir, fmt.Sprint("b", i+1)), addr, pki); err != nil {
			return nil, err
		}
	}
	b.pids = b.procs.pids()
	return b, b.initialize(ctx, dir, addrs)
}

// isOpenBao reports whether the cluster runs OpenBao rather than Vault. OpenBao's audit devices are
// set in the configuration file, and Vault's through the API.
func (b *baoCluster) isOpenBao() bool { return strings.HasPrefix(b.version, "OpenBao") }

func (b *baoCluster) startNode(program, dir, addr string, pki *pki) error {
	peers := freePort()
	config := fmt.Sprintf(`api_addr = "https://%s"
cluster_addr = "https://%s"
disable_mlock = true
listener "tcp" {
  address = %[1]q
  cluster_address = %[2]q
  tls_cert_file = %q
  tls_key_file = %q
}
storage "raft" {
  path = %q
`, addr, peers, pki.cert, pki.key, dir)
	if addr != b.leader {
		config += fmt.Sprintf("retry_join {\n leader_api_addr = \"https://%s\"\n leader_ca_cert_file = %q\n}\n",
			b.leader, pki.ca)
	}
	config += "}\n"
	if b.isOpenBao() {
		config += fmt.Sprintf("audit \"file\" \"file\" {\n options {\n file_path = %q\n }\n}\n",
			filepath.Join(filepath.Dir(dir), "audit.log"))
	}
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(dir+".hcl", []byte(config), 0o600)); err != nil {
		return err
	}
	return b.procs.start(dir+".log", program, "server", "-config", dir+".hcl")
}

// initialize sets up a cluster of three voters with a KV secrets engine. It retries each step until
// the step succeeds.
func (b *baoCluster) initialize(ctx context.Context, dir string, addrs []string) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	post := func(path string, in, out any) func() error {
		return func() error { return b.call(ctx, 0, b.leader, path, in, out) }
	}
	initResult := struct {
		Keys  []string
		Token *string `json:"root_token"`
	}{Token: &b.token}
	steps := []func() error{post("sys/init", object{"secret_shares": 1, "secret_threshold": 1}, &initResult)}
	for _, addr := range addrs {
		steps = append(steps, func() error {
			return b.call(ctx, 0, addr, "sys/unseal", object{"key": initResult.Keys[0]}, nil)
		})
	}
	steps = append(steps, func() error {
		var state struct{ Data struct{ Voters []string } }
		if err := b.call(ctx, 0, b.leader, "sys/storage/raft/autopilot/state", nil, &state); err != nil ||
			len(state.Data.Voters) == len(addrs) {
			return err
		}
		return fmt.Errorf("only %d nodes vote", len(state.Data.Voters))
	}, post("sys/mounts/bench", object{"type": "kv-v2"}, nil))
	if !b.isOpenBao() {
		steps = append(steps, post("sys/audit/file", object{
			"type": "file", "options": object{"file_path": filepath.Join(dir, "audit.log")},
		}, nil))
	}
	for i := range b.keys {
		steps = append(steps, func() error { return b.write(ctx, i, 0) })
	}
	steps = append(steps, func() error { _, err := os.Stat(filepath.Join(dir, "audit.log")); return err })
	for _, step := range steps {
		for err := step(); err != nil; err = step() {
			select {
			case <-ctx.Done():
				return err
			case <-time.After(200 * time.Millisecond):
			}
		}
	}
	return nil
}

// call sends a POST with the `in` argument as its JSON body, or a GET if `in` is nil. It decodes
// the response into `out`.
func (b *baoCluster) call(ctx context.Context, client int, addr, path string, in, out any) error {
	method, body := http.MethodGet, new(bytes.Buffer)
	if in != nil {
		method = http.MethodPost
		if err := json.NewEncoder(body).Encode(in); err != nil {
			return err
		}
	}
	req, err := http.NewRequestWithContext(ctx, method, "https://"+addr+"/v1/"+path, body)
	if err != nil {
		return err
	}
	req.Header.Set("X-Vault-Token", b.token)
	resp, err := b.clients[client%connections].Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("%s: %s: %s", path, resp.Status, data)
	}
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(data, out)
}

func (b *baoCluster) write(ctx context.Context, client, i int) error {
	return b.call(ctx, client, b.leader, "bench/data/"+keyName(client, i, b.keys),
		object{"data": object{"value": b.value}}, nil)
}

func (b *baoCluster) get(ctx context.Context, client, i int) error {
	var got struct {
		Data struct{ Data struct{ Value string } }
	}
	err := b.call(ctx, client, b.leader, "bench/data/"+keyName(client, i, b.keys), nil, &got)
	if err == nil && got.Data.Data.Value != b.value {
		return errors.New("read an unexpected value")
	}
	return err
}

func (b *baoCluster) Close() { b.procs.kill() }
