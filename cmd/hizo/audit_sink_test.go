package main

import (
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/sink"
)

// This test script needs its own cluster, because a proposed change to an audit sink shows a
// warning to every user of the cluster.
func TestSinkScript(t *testing.T) {
	engine := sink.New(sink.Config{Kinds: sink.Kinds()})
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1, Development: true, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{engine.RunLeaderTask}
		}},
		Configure: func(conf *api.Config) { conf.Sinks = engine },
	})
	receiver := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer s3cret" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	t.Cleanup(receiver.Close)
	files := map[string][]byte{
		"receiver.pem": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: receiver.Certificate().Raw}),
		"bob":          []byte(c.User("bob", "SecurityEngineer").Token),
		"credential":   []byte("s3cret\n"),
	}
	testscript.Run(t, testscript.Params{Dir: "testdata/sinks", Setup: func(env *testscript.Env) error {
		env.Setenv("URL", receiver.URL)
		for name, data := range files {
			if err := os.WriteFile(filepath.Join(env.WorkDir, name), data, 0o600); err != nil {
				return err
			}
		}
		return connectScript(c, env)
	}})
}
