package main

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// An audit archive must be allowed in the nodes' configuration. Otherwise a SecurityEngineer with a
// second account could move all audit records to their own bucket.
func TestArchiveNeedsTheNodesConsent(t *testing.T) {
	engine := newSinks(config.Audit{ArchiveBuckets: []string{"https://s3.example.org/audit"}}, false,
		cluster.NewDirectory(), nil, nil)
	for _, c := range []struct {
		url, bucket, prefix string
		archive, good       bool
	}{
		{"https://s3.example.org/", "audit", "hizo/", true, true},
		{"https://s3.example.net", "audit", "", false, true},
		{"https://s3.example.net", "audit", "", true, false},
		{"https://s3.example.org", "audit2", "", true, false},
		{"https://s3.example.org", "audit", "../mine/", true, false},
	} {
		options := fsm.NewTargetOptions(map[string]string{"url": c.url, "bucket": c.bucket, "prefix": c.prefix})
		key := secret.New([]byte("aws_access_key_id=a\naws_secret_access_key=b"))
		if err := engine.Check(fsm.Sink{Name: "s", Kind: "s3", Archive: c.archive, LockFor: 1, Options: options},
			key); (err == nil) != c.good {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestSinksReachOnlyWhatTheNodeAllows(t *testing.T) {
	local := fsm.Sink{
		Name: "s", Kind: "relp", Options: fsm.NewTargetOptions(map[string]string{"url": "tls://127.0.0.1:1"}),
	}
	for network, want := range map[string]string{
		"10.0.0.0/8": "audit.sink_allow", "127.0.0.0/8": "connection refused",
	} {
		engine := newSinks(config.Audit{SinkAllow: []string{network}}, false, cluster.NewDirectory(), nil, nil)
		if err := engine.SendTest(t.Context(), fsm.Cluster{}, local, secret.Bytes{}, fsm.AuditRecord{}); err == nil ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("with %s allowed: %v, want %q", network, err, want)
		}
	}
}
