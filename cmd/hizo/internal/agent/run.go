package agent

import (
	"context"
	"crypto/rand"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// RunSocket serves secrets on demand for `hizo run`, to this process's own user only.
type RunSocket struct {
	Cluster   *client.Client
	Execution string
	Allows    func(name.Reference) bool // which fields and versions are served; nil means all
	Secrets   []string                  // as in AllowConfig
	// Route gets every request first. It passes those that it does not handle to the argument.
	Route func(onDemand http.Handler) http.Handler
}

// Serve serves until ctx is done. It does not contact the cluster before the first request.
func (c RunSocket) Serve(ctx context.Context, l net.Listener) {
	log, id, me := slog.New(slog.DiscardHandler), rand.Text(), uint32(os.Getuid())
	note := func(string, ...any) {}
	source := values.NewCluster(values.Job{ConsumerID: id}, c.Cluster, note)
	start := sync.OnceValue(func() http.Handler {
		ps := newProcesses(watchSecrets(ctx, c.Cluster, c.Execution, log))
		go ps.reportVersions(ctx, values.NewAcknowledger(ctx, confirmingSource{source, ps}, nil, note).Uses)
		go ps.sendNotes(ctx, id)
		s, mux := &socket{processes: ps, allows: c.Allows}, http.NewServeMux()
		s.Allow = []AllowConfig{{uid: me, Secrets: c.Secrets}}
		s.routeSecrets(mux)
		return mux
	})
	server := newServer(c.Route(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		start().ServeHTTP(w, r)
	})), log)
	go serve(server, newLimitListener(l, localUsers{uids: []uint32{me}}.user, func(uid uint32) int {
		if uid != me {
			return 0
		}
		return maxOnDemand
	}), log)
	<-ctx.Done()
	_ = server.Close()
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	_ = source.Close(last) // if this fails, the cluster marks the consumer as stale
}
