package main

import (
	"crypto/rand"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/cloud/kms"
	"github.com/hizo/hizo/cluster/cloud/kms/kmstest"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

func TestKMSCommands(t *testing.T) {
	kmstest.Each(t, func(t *testing.T, k *kmstest.KMS) {
		own, peer := k.NewNode(t), k.NewNode(t)
		n := newCheckedNode(t, fmt.Sprintf("%s, endpoint: %q, signing_key: %q, mac_key: %q, peer_keys: [%q, %q]",
			k.Kind, k.Endpoint, own.SigningKey, own.MACKey, peer.SigningKey, peer.MACKey))
		before, check := n.contents(), &checkCmd{Config: n.file}
		if err := check.Run(quiet); !errors.Is(err, kms.ErrPeerKey) {
			t.Errorf("usable peer keys: %v", err)
		}
		k.Fail("", kmstest.Denies)
		if err := check.Run(quiet); !errors.Is(err, kms.ErrDenied) {
			t.Errorf("all keys are denied: %v", err)
		}
		k.Fail("", kmstest.None)
		k.Fail(peer.SigningKey, kmstest.Denies)
		k.Fail(peer.MACKey, kmstest.Denies)
		var out strings.Builder
		n.must(check.Run(output{stdout: &out}))
		n.must(checkToken(t.Context(), n.cfg, 0, output{stdout: &out}))
		if t.Log(&out); strings.Count(out.String(), "(credentials from ") != 2 {
			t.Error("the source of the credentials is missing")
		}
		n.stillHolds(before)

		// A member starts with neither another signing key nor another MAC key.
		log := slog.New(slog.DiscardHandler)
		n.must((&identityCmd{Config: n.file}).Run(quiet))
		s, err := openNodeSeal(n.cfg, log)
		n.must(err)
		n.must(seal.WriteFile(t.Context(), s, filepath.Join(n.cfg.DataDir, "members"), "members", nil))
		n.must(errors.Join(writeIdentity(n.cfg.DataDir, s), s.Close()))
		other := k.NewNode(t)
		k.Swap(own.SigningKey, other.SigningKey)
		if _, err := openNodeSeal(n.cfg, log); !errors.Is(err, seal.ErrIdentity) {
			t.Errorf("another signing key: %v", err)
		}
		n.cfg.Seal.MACKey = other.MACKey
		if _, err := openNodeSeal(n.cfg, log); !errors.Is(err, kms.ErrOtherKey) {
			t.Errorf("another MAC key: %v", err)
		}
	})
}

func TestBackupByRole(t *testing.T) {
	k, n := kmstest.AWS(t), checkedNode{t: t}
	settings := config.Backup{S3: &config.S3{Endpoint: k.Endpoint, Region: "us-east-1", Bucket: "backups"}}
	bucket, err := openDestination(settings)
	n.must(err)
	const name = "a.hizobackup"
	content := strings.Repeat(rand.Text(), 700_000) // two parts
	file, err := bucket.Create(t.Context(), name)
	n.must(err)
	_, err = io.WriteString(file, content)
	n.must(errors.Join(err, file.Commit()))
	r, err := bucket.Open(t.Context(), name)
	n.must(err)
	back, err := io.ReadAll(r)
	n.must(errors.Join(err, r.Close()))
	if list, err := bucket.List(t.Context()); err != nil || len(list) != 1 || string(back) != content {
		t.Errorf("list %v, %v; read %d of %d bytes", list, err, len(back), len(content))
	}
	n.must(bucket.Remove(t.Context(), name))

	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:1")
	if _, err := bucket.List(t.Context()); err == nil || !strings.Contains(err.Error(), "no AWS role credentials") {
		t.Errorf("without a role: %v", err)
	}
}

// Only an archive in a listed bucket gets the node's role, even in a development cluster.
func TestArchiveByRole(t *testing.T) {
	kmstest.PodIdentity(t)
	var withRole atomic.Bool
	store := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		withRole.Store(kmstest.HasRole(r))
		w.WriteHeader(http.StatusForbidden)
	}))
	defer store.Close()
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: store.Certificate().Raw}))
	settings := config.Audit{SinkAllow: []string{"127.0.0.0/8"}, ArchiveBuckets: []string{store.URL + "/audit"}}
	engine := newSinks(settings, true, cluster.NewDirectory(), slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	for _, c := range []struct {
		bucket        string
		archive, role bool
	}{{"audit", true, true}, {"backups", true, false}, {"audit", false, false}} {
		withRole.Store(false)
		err := engine.SendTest(t.Context(), fsm.Cluster{}, fsm.Sink{
			Name: "a", Kind: "s3", Archive: c.archive, LockFor: 1 << 30,
			Options: fsm.TargetOptions{
				{Name: "bucket", Value: c.bucket}, {Name: "ca", Value: ca}, {Name: "url", Value: store.URL},
			},
		}, secret.Bytes{}, fsm.AuditRecord{})
		if err == nil || withRole.Load() != c.role || strings.Contains(err.Error(), "--credential-file") == c.role {
			t.Errorf("%+v: role used: %v, %v", c, withRole.Load(), err)
		}
	}
}
