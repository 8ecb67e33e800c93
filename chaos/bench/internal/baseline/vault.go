package baseline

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

	"github.com/hizo/hizo/chaos/testbed"
	"github.com/hizo/hizo/transport/freeport"
)

// Vault is a three-process Vault or OpenBao cluster with Raft storage, TLS and a file audit device.
// A KV secrets engine is mounted at "bench".
type Vault struct {
	Processes
	Version string
	Addrs   []string // client addresses; the first node is the first leader
	PKI     *PKI
	Token   string // root token

	client *http.Client
}

// Object is a JSON object.
type Object = map[string]any

// StartVault starts a cluster in dir, which it deletes first. The caller must call Kill.
func StartVault(ctx context.Context, program, dir string) (_ *Vault, err error) {
	v := &Vault{Addrs: []string{freeport.Addr(), freeport.Addr(), freeport.Addr()}}
	if v.Version, err = VersionOf(program); err != nil {
		return nil, err
	}
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return nil, err
	}
	if v.PKI, err = NewPKI(dir); err != nil {
		return nil, err
	}
	v.client = v.NewClient()
	defer func() {
		if err != nil {
			v.Kill()
		}
	}()
	for i, addr := range v.Addrs {
		if err := v.startNode(program, filepath.Join(dir, fmt.Sprint("b", i+1)), addr); err != nil {
			return nil, err
		}
	}
	return v, v.initialize(ctx, filepath.Join(dir, "audit.log"))
}

// NewClient returns an HTTP/2 client with its own connections.
func (v *Vault) NewClient() *http.Client {
	return &http.Client{Transport: &http.Transport{TLSClientConfig: v.PKI.Client(), ForceAttemptHTTP2: true}}
}

// isOpenBao reports whether the servers are OpenBao rather than Vault. OpenBao configures audit
// devices in its configuration file, and Vault through the API.
func (v *Vault) isOpenBao() bool { return strings.HasPrefix(v.Version, "OpenBao") }

func (v *Vault) startNode(program, dir, addr string) error {
	peers := freeport.Addr()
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
`, addr, peers, v.PKI.Cert, v.PKI.Key, dir)
	if addr != v.Addrs[0] {
		config += fmt.Sprintf("retry_join {\n leader_api_addr = \"https://%s\"\n leader_ca_cert_file = %q\n}\n",
			v.Addrs[0], v.PKI.CA)
	}
	config += "}\n"
	if v.isOpenBao() {
		config += fmt.Sprintf("audit \"file\" \"file\" {\n options {\n file_path = %q\n }\n}\n",
			filepath.Join(filepath.Dir(dir), "audit.log"))
	}
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(dir+".hcl", []byte(config), 0o600)); err != nil {
		return err
	}
	return v.Start(dir+".log", program, "server", "-config", dir+".hcl")
}

// initialize sets up a cluster of three voters.
func (v *Vault) initialize(ctx context.Context, auditLog string) error {
	var root struct {
		Keys  []string
		Token string `json:"root_token"`
	}
	if err := v.Admin(ctx, "sys/init", Object{"secret_shares": 1, "secret_threshold": 1}, &root); err != nil {
		return err
	}
	v.Token = root.Token
	for _, addr := range v.Addrs {
		if err := retry(ctx, func() error {
			return CallVault(ctx, v.client, addr, "", "sys/unseal", Object{"key": root.Keys[0]}, nil)
		}); err != nil {
			return err
		}
	}
	err := retry(ctx, func() error {
		var state struct{ Data struct{ Voters []string } }
		err := v.Admin(ctx, "sys/storage/raft/autopilot/state", nil, &state)
		if err == nil && len(state.Data.Voters) < len(v.Addrs) {
			return fmt.Errorf("only %d nodes vote", len(state.Data.Voters))
		}
		return err
	})
	if err == nil {
		err = v.Admin(ctx, "sys/mounts/bench", Object{"type": "kv-v2"}, nil)
	}
	if err == nil && !v.isOpenBao() {
		err = v.Admin(ctx, "sys/audit/file", Object{"type": "file", "options": Object{"file_path": auditLog}}, nil)
	}
	if err != nil {
		return err
	}
	return retry(ctx, func() error { _, err := os.Stat(auditLog); return err })
}

// Admin calls the first node with the root token. It retries until the call succeeds, because nodes
// and secrets engines reject calls for a while after they start.
func (v *Vault) Admin(ctx context.Context, path string, in, out any) error {
	return retry(ctx, func() error { return CallVault(ctx, v.client, v.Addrs[0], v.Token, path, in, out) })
}

// retry calls step until it succeeds, for at most three minutes.
func retry(ctx context.Context, step func() error) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	return testbed.Await(ctx, "Vault accepts the call", func(context.Context) error { return step() })
}

// CallVault POSTs the `in` argument as JSON, or sends a GET if `in` is nil. If `out` is not nil,
// the response is decoded into it. The token may be empty.
func CallVault(ctx context.Context, client *http.Client, addr, token, path string, in, out any) error {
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
	if token != "" {
		req.Header.Set("X-Vault-Token", token)
	}
	resp, err := client.Do(req)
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
