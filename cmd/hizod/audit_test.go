package main

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

func TestSinksReachOnlyWhatTheNodeAllows(t *testing.T) {
	local := fsm.Sink{Name: "s", Kind: "relp", Options: fsm.NewTargetOptions(map[string]string{"url": "tls://127.0.0.1:1"})}
	for network, want := range map[string]string{"10.0.0.0/8": "audit.sink_allow", "127.0.0.0/8": "connection refused"} {
		engine, err := newSinks(AuditConfig{SinkAllow: []string{network}}, cluster.NewDirectory(), nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := engine.Try(t.Context(), fsm.Cluster{}, local, secret.Bytes{}, fsm.AuditRecord{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("with %s allowed: %v, want %q", network, err, want)
		}
	}
	for dir, good := range map[string]bool{"/var/log/hizo": true, "log": false, "/var": false, "/var/lib/hizo/state": false} {
		if err := (AuditConfig{SinkDirectories: []string{dir}}).check("/var/lib/hizo"); (err == nil) != good {
			t.Errorf("directory %s: %v", dir, err)
		}
	}
}
