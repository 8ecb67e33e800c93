package mariadb

import (
	"testing"

	"github.com/hizo/hizo/cluster/target"
)

// If the forward proxy fails, a replica behind it may still be running. A rotation must not skip
// that replica as if it were down.
func TestReplicaBehindFailedProxy(t *testing.T) {
	t.Setenv("all_proxy", "127.0.0.1:1")
	t.Setenv("no_proxy", "other.test")
	options := readServerOptions(target.ReadOptions(map[string]string{"host": "127.0.0.1:1,replica.test"}))
	g := options.connect(t.Context(), target.Step{}, target.Login{}, "test", false)
	if direct, proxied := g.servers[0], g.servers[1]; !direct.down() || proxied.down() {
		t.Errorf("only the first server is down: %v; %v", direct.err, proxied.err)
	}
}
