package agent

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/broker"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

func TestConnectConfigIsChecked(t *testing.T) {
	for rest, want := range map[string]string{
		`d, users: ["4242"]}]`:       "<nil>",
		`""}]`:                       "set listen",
		`"0.0.0.0:1", env_file: e}]`: "loopback",
		`"127.0.0.1:1"}]`:            "env_file is missing",
		`d, users: ["*"]}]`:          "no pass",
		`d, host: elsewhere}]`:       "unknown field",
		`d}]`:                        "agent's user",
		`"127.0.0.1:1", env_file: e, users: ["4242", "*"]}]`: "agent's user",
		"d, users: ['4242']}]\ncommand: {argv: [job]}":       "the command runs as",
	} {
		cfg, err := ParseConfig([]byte("connect: [{upstream: ml/db, listen: "+rest), "/")
		if err == nil {
			_, err = cfg.Untrusted()
		}
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", rest, err, want)
		}
	}
}

// Jobs may be able to write to the directory of a socket or an env_file, so the agent must not
// trust files that it finds there.
func TestPlantedFilesAreNotTrusted(t *testing.T) {
	file, link := filepath.Join(t.TempDir(), "file"), filepath.Join(t.TempDir(), "link")
	if err := errors.Join(os.WriteFile(file, []byte("PASS='known'\n"), 0o600), os.Chmod(file, 0o644),
		os.Symlink(file, link)); err != nil {
		t.Fatal(err)
	}
	pass := func(path string) string { return (&ConnectConfig{EnvFile: path}).earlierPass() }
	if pass(file) != "known" || pass(link) != "" {
		t.Errorf("got the pass %q from the file and %q from the link", pass(file), pass(link))
	}
	if os.Chown(file, os.Geteuid()+1, -1) == nil && pass(file) != "" { // chown succeeds only for root
		t.Error("the pass of another user is kept")
	}
	for _, path := range []string{link, file} {
		if chmodNoFollow(path, 0o666) == nil {
			t.Errorf("%s was opened to everybody", path)
		}
	}
}

// If the token is rejected while a listener waits for its lease, the next fetch logs in again and
// returns the other values.
func TestPendingListenerReplacesARejectedToken(t *testing.T) {
	server := httptest.NewTLSServer(nil) // only for its certificate
	server.Close()
	synctest.Test(t, func(t *testing.T) {
		reason := hizov1.ReasonUnauthenticated
		cluster, err := client.New(client.Config{
			Addrs:        []string{"192.0.2.1:1"},
			CA:           pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}),
			Token:        func(context.Context) (string, error) { return "", &client.Error{Reason: reason} },
			DiscardToken: func() { reason = hizov1.ReasonTarget },
		})
		if err != nil {
			t.Fatal(err)
		}
		defer cluster.Close()
		b := broker.New(broker.Config{Cluster: cluster, Note: t.Logf})
		defer b.Close(t.Context())
		a, err := New(Options{
			Config: configure(t, t.TempDir(), "connect: [{upstream: ml/db, listen: d}]"),
			Source: newSource(set(1, "one", "a"), nil), Cluster: cluster, Broker: b, Log: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		a.listeners.running = true
		if _, err = a.source.Fetch(t.Context()); !values.IsDenial(err) {
			t.Errorf("with the rejected token: %v", err)
		}
		_, err = a.source.Fetch(t.Context())
		if _, partial := errors.AsType[*values.PartialError](err); !partial || !values.IsSourceOutage(err) {
			t.Errorf("got %T: %v", err, err)
		}
	})
}
