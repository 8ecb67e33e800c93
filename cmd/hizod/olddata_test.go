package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/recovery"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/cmd/hizod/internal/dev"
	"github.com/hizo/hizo/cmd/hizod/internal/reload"
	"github.com/hizo/hizo/cmd/hizod/internal/sharefile"
	"github.com/hizo/hizo/transport/freeport"
)

// TestOldData checks that this build can read the data that earlier hizod versions stored: the
// state, a snapshot, the Raft log, a backup, an encrypted variable and the audit log.
//
// testdata/olddata holds one archive for each tagged release. To add an archive, build hizo and
// hizod at that tag and follow the instructions in testdata/olddata/make.sh. Never replace the
// archive of a tagged release. Only unreleased.tar.gz may be regenerated, because formats can still
// change until they are released.
func TestOldData(t *testing.T) {
	archives, err := filepath.Glob("testdata/olddata/*.tar.gz")
	if err != nil || len(archives) == 0 {
		t.Fatalf("no archives: %v", err)
	}
	for _, archive := range archives {
		t.Run(strings.TrimSuffix(filepath.Base(archive), ".tar.gz"), func(t *testing.T) {
			t.Run("state", func(t *testing.T) { unpack(t, archive).read(t) })
			t.Run("snapshot and log", func(t *testing.T) {
				old := unpack(t, archive)
				// If its state directory is deleted, a node rebuilds the state from the snapshot
				// and the Raft log.
				if err := os.RemoveAll(filepath.Join(old.config.DataDir, "state")); err != nil {
					t.Fatal(err)
				}
				old.read(t)
			})
			t.Run("backup", func(t *testing.T) { unpack(t, archive).restore(t) })
		})
	}
}

// A data directory or a backup from before the first release is rejected, and no file changes.
func TestPrereleaseDataIsRejected(t *testing.T) {
	c, log := unpack(t, "testdata/prerelease.tar.gz"), slog.New(slog.DiscardHandler)
	backups, err := filepath.Glob(c.path("backups", "*"))
	if err != nil || len(backups) != 1 {
		t.Fatalf("backups: %q, %v", backups, err)
	}
	restore := restoreCmd{Backup: backups[0], Trust: c.path("trust"), TrustOutput: c.path("new-trust"), Waive: "a test"}
	before := readTree(t, c.root)
	for name, err := range map[string]error{
		"server":                     serve(t.Context(), c.config, log, new(reload.Set)),
		"recover":                    new(recoverCmd).recover(t.Context(), c.config, log, quiet),
		"restore of the backup":      restore.restore(t.Context(), c.nodeConfig(t, c.path("restored")), log, quiet),
		"restore into the directory": recovery.CheckRestorable(c.config.DataDir),
	} {
		if text := fmt.Sprint(err); !strings.Contains(text, "`hizo secret export`") ||
			!strings.Contains(text, "`hizo secret import`") {
			t.Errorf("%s: %v", name, err)
		}
	}
	if !maps.Equal(readTree(t, c.root), before) {
		t.Error("files were changed, added or removed")
	}
}

// readTree returns the contents of all files below root, keyed by path. Directories map to an empty
// string.
func readTree(t *testing.T, root string) map[string]string {
	t.Helper()
	files := make(map[string]string)
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		var content []byte
		if err == nil && !d.IsDir() {
			content, err = os.ReadFile(path)
		}
		files[path] = string(content)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// oldCluster is an unpacked archive from testdata/olddata: the directory of a one-node `hizod dev`
// cluster.
type oldCluster struct {
	root   string
	config *config.Config // configuration of the node, with new addresses
}

func unpack(t *testing.T, archive string) *oldCluster {
	t.Helper()
	c := &oldCluster{root: t.TempDir()}
	if out, err := exec.Command("tar", "--extract", "--no-same-owner", "--file", archive, "--directory",
		c.root).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	c.config = c.nodeConfig(t, c.path("nodes", "1", "data"))
	return c
}

// nodeConfig returns a node configuration whose clock is set to one hour after the archived cluster
// was stopped. With the real clock, the test would fail after a year, when the encrypted variable
// in the archive expires.
func (c *oldCluster) nodeConfig(t *testing.T, data string) *config.Config {
	t.Helper()
	ports, err := freeport.Range(2)
	if err != nil {
		t.Fatal(err)
	}
	address := func(i int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(ports[i])) }
	config, err := config.Parse(fmt.Appendf(nil,
		"{node: n1, data_dir: %q, development: true, peers: {listen: %q}, clients: {listen: %q}, seal: {type: software}}",
		data, address(0), address(1)))
	if err != nil {
		t.Fatal(err)
	}
	stopped, err := strconv.ParseInt(c.text(t, "made"), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	behind := time.Since(time.Unix(stopped, 0).Add(time.Hour))
	config.Clock = func() time.Time { return time.Now().Add(-behind) }
	return config
}

func (c *oldCluster) path(elem ...string) string {
	return filepath.Join(c.root, filepath.Join(elem...))
}

func (c *oldCluster) keyHolder(i int, kind string) string {
	return c.path("key-holders", strconv.Itoa(i+1)+"."+kind)
}

func (c *oldCluster) share(i int) (string, error) {
	identities, err := sharefile.ReadIdentities(c.keyHolder(i, "key"))
	if err != nil {
		return "", err
	}
	return sharefile.Read(c.keyHolder(i, "share"), identities)
}

func (c *oldCluster) text(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(c.path(name))
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(b))
}

// change returns a context with a new request ID for one mutating RPC. The timestamp in the ID
// comes from the node's fake clock, because the node rejects IDs whose timestamp is in its future.
func (c *oldCluster) change(t *testing.T) context.Context {
	id := uuid.Must(uuid.NewV7())
	ms := c.config.Clock().UnixMilli()
	for i := range 6 { // RFC 9562, section 5.7: the id begins with the time in milliseconds, in 48 bits
		id[i] = byte(ms >> (40 - 8*i))
	}
	return client.WithRequestID(t.Context(), id.String())
}

// start runs the node until the test ends. The client that it returns is not logged in.
func (c *oldCluster) start(t *testing.T, config *config.Config) *client.Client {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		done <- serve(ctx, config, slog.New(slog.DiscardHandler), new(reload.Set))
		close(done)
	}()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Errorf("hizod ended with: %v", err)
		}
	})
	await(t, "the node's identity file", func() bool {
		select {
		case err := <-done:
			t.Fatalf("hizod exited during startup: %v", err)
		default:
		}
		b, err := os.ReadFile(filepath.Join(config.DataDir, "identity"))
		return err == nil && len(b) == 2*32+1
	})
	cl := c.client(t, config, "")
	await(t, "a leader", func() bool {
		s, err := dev.NodeStatus(t.Context(), cl)
		return err == nil && s.GetLeaderId() != ""
	})
	return cl
}

// client returns a client that verifies the node's certificate against the node's clock, because
// the certificate may have expired in real time.
func (c *oldCluster) client(t *testing.T, config *config.Config, token string) *client.Client {
	t.Helper()
	cl, err := client.New(client.Config{
		Addrs: []string{config.Clients.Listen}, CA: []byte(c.text(t, "ca.pem")), Clock: config.Clock,
		Token: client.Token(token),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cl.Close() })
	return cl
}

// login waits until the node is unsealed, and logs the first SecurityEngineer in.
func (c *oldCluster) login(t *testing.T, config *config.Config, cl *client.Client) *client.Client {
	t.Helper()
	await(t, "the node to be unsealed", func() bool {
		s, err := dev.NodeStatus(t.Context(), cl)
		return err == nil && !s.GetSealed()
	})
	login, err := cl.Auth().Login(c.change(t), &hizov1.LoginRequest{
		User: "admin", Password: []byte(c.text(t, "admin.password")),
	})
	if err != nil {
		t.Fatal(err)
	}
	return c.client(t, config, login.GetToken())
}

// read starts the node and reads everything that make.sh stored.
func (c *oldCluster) read(t *testing.T) {
	cl := c.login(t, c.config, c.start(t, c.config))
	for version, want := range map[uint32]string{0: "password-5", 1: "password-1", 3: "password-3", 4: "password-4"} {
		if got := c.password(t, cl, version); got != want {
			t.Errorf("version %d of ml/db is %q, want %q", version, got, want)
		}
	}
	rotation, err := cl.Rotations().Get(t.Context(), &hizov1.GetRotationRequest{Vault: "ml", Path: "token"})
	if err != nil || rotation.GetTarget() != "generated" || rotation.GetEverySeconds() != 720*3600 {
		t.Errorf("rotation: %v, %v", rotation, err)
	}
	c.inject(t, cl)
	c.verifyAudit(t, cl)
}

// inject logs in as the test workload and fetches the two CI pipeline variables that the workload's
// policy allows: a secret value and an encrypted variable.
func (c *oldCluster) inject(t *testing.T, cl *client.Client) {
	id, err := cl.Identities().CreateSecretID(c.change(t), &hizov1.CreateSecretIDRequest{Workload: "ml/train"})
	if err != nil {
		t.Fatal(err)
	}
	login, err := cl.Auth().LoginWorkload(c.change(t), &hizov1.LoginWorkloadRequest{
		Workload: "ml/train", SecretId: id.GetSecretId(), ClientKey: make([]byte, 32),
	})
	if err != nil {
		t.Fatal(err)
	}
	train := c.client(t, c.config, login.GetToken())
	got, err := inject.Fetch(c.change(t), train.Secrets(), inject.Request{
		Pipeline: true, Encrypted: []inject.EncryptedVariable{{Name: "API_KEY", Text: c.text(t, "api-key.enc")}},
	})
	if err != nil {
		t.Fatal(err)
	}
	values := make(map[string]string)
	for _, v := range got.Variables {
		values[v.Name] = string(v.Value.Reveal())
	}
	if len(values) != 2 || values["API_KEY"] != "encrypted-in-2026" || values["DB_PASSWORD"] != "password-5" {
		t.Errorf("the workload got %q", values)
	}
}

// verifyAudit exports the audit log and verifies it with the trust file of the old cluster.
func (c *oldCluster) verifyAudit(t *testing.T, cl *client.Client) {
	export, err := cl.Audit().Export(t.Context(), &hizov1.ExportRequest{})
	if err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	for {
		chunk, err := export.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		log.Write(chunk.GetData())
	}
	trust, err := audit.ParseTrust(c.text(t, "trust"))
	if err != nil {
		t.Fatal(err)
	}
	if report, err := audit.Verify(&log, trust.InitialState()); err != nil || report.Records < 70 {
		t.Errorf("audit log of %d records: %v", report.Records, err)
	}
}

// restore verifies the backup, restores it into a new cluster, and unseals that cluster with the
// original key holders' shares.
func (c *oldCluster) restore(t *testing.T) {
	backups, err := filepath.Glob(c.path("backups", "*"))
	if err != nil || len(backups) != 1 {
		t.Fatalf("backups: %q, %v", backups, err)
	}
	config := c.nodeConfig(t, t.TempDir())
	r := parseExample(t, restoreExample, map[string]string{
		"hizo.hizobackup": backups[0], "trust": c.path("trust"),
	}).Restore
	r.TrustOutput = c.path("new-trust")
	r.ShareFile = []string{c.keyHolder(0, "share"), c.keyHolder(2, "share")}
	r.Identity = []string{c.keyHolder(0, "key"), c.keyHolder(2, "key")}
	var printed bytes.Buffer
	out := output{stdout: &printed, json: true}
	if err := r.restore(t.Context(), config, slog.New(slog.DiscardHandler), out); err != nil {
		t.Fatal(err)
	}
	jsonField(t, printed.Bytes(), "trust")
	cl := c.start(t, config)
	for i := range 2 {
		share, err := c.share(i)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := cl.Cluster().Unseal(c.change(t), &hizov1.UnsealRequest{Share: share}); err != nil {
			t.Fatal(err)
		}
	}
	if got := c.password(t, c.login(t, config, cl), 0); got != "password-4" {
		t.Errorf("the restored value is %q", got)
	}
}

func (c *oldCluster) password(t *testing.T, cl *client.Client, version uint32) string {
	t.Helper()
	got, err := cl.Secrets().Reveal(c.change(t), &hizov1.RevealRequest{
		Vault: "ml", Path: "db", Field: "password", Version: version, Reason: "test",
	})
	if err != nil {
		t.Fatalf("version %d: %v", version, err)
	}
	return string(got.GetFields()["password"])
}
