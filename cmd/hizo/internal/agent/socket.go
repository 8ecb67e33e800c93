package agent

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/sockapi"
	"github.com/hizo/hizo/cmd/hizo/internal/sockpeer"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/cmd/internal/timespan"
)

// The socket speaks HTTP/1 with JSON:
//
//	GET /v1/values                          {"generation": 3, "values": [{"name": "PW", "secret": "ml/db", "version": 7}]}
//	GET /v1/values/NAME                     {"generation": 3, "name": "PW", "value": "…", "encoding": "utf-8", "secret": …}
//	GET /v1/values/NAME?after=3&wait=60s    the same, when the generation is newer or the time is over
//	POST /v1/decrypt                        takes a sockapi.Request, and returns a sockapi.Response
//
// Encoding is "base64" for bytes that are not UTF-8. Errors are {"error": "…", "reason": "…"}. The
// client's user ID comes from the kernel (SO_PEERCRED). Values that this user is not allowed to
// read are reported as not found.

// Limits of the socket.
const (
	maxWait       = 5 * time.Minute
	maxHeader     = 8 << 10
	headerTimeout = 10 * time.Second
	writeTimeout  = sockapi.WriteTimeout
	maxBody       = 64 << 10
	maxOfUser     = 32 // connection limit for each allowed user; all other users share one such limit
	// maxOnDemand is the connection limit for a user who can request secrets on demand. Each of
	// that user's processes needs two connections.
	maxOnDemand = 32 << 10
)

// socket is the listening socket and the values that it serves.
type socket struct {
	SocketConfig
	server    *http.Server
	listener  net.Listener
	processes *processes // nil if no user gets secrets on demand
	// allows limits the fields and versions of the allowed secrets. If it is nil, all are served.
	allows func(name.Reference) bool

	mu         sync.Mutex
	set        *values.Set
	generation uint64
	changed    chan struct{} // closed when the served values are updated
	until      time.Time     // when the values stop being served; zero means never
}

// listen starts serving on the socket.
func listen(cfg SocketConfig, ps *processes, log *slog.Logger) (*socket, error) {
	l, err := openSocket(cfg.Path, cfg.allowsOthers())
	if err != nil {
		return nil, err
	}
	s := &socket{SocketConfig: cfg, listener: l, processes: ps, changed: make(chan struct{})}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/values", s.list)
	mux.HandleFunc("GET /v1/values/{name}", s.get)
	s.routeSecrets(mux)
	s.server = newServer(rejectVaultClients(mux), log)
	go serve(s.server, newLimitListener(l, s.user, s.connections), log)
	return s, nil
}

// serveDenial denies every request on the socket for 3 s. Without it, the clients of an earlier
// agent would see only an outage, and keep their values. The Python package retries every second.
func serveDenial(ctx context.Context, cfg SocketConfig, log *slog.Logger) {
	l, err := openSocket(cfg.Path, cfg.allowsOthers())
	if err != nil {
		log.Warn("the socket cannot report the denial", slog.Any("error", err))
		return
	}
	server := newServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { sockapi.Fail(w, errValuesDenied) }), log)
	go serve(server, newLimitListener(l, cfg.user, cfg.connections), log)
	values.Sleep(ctx, 3*time.Second)
	_ = server.Close()
}

// allowsOthers reports whether a user other than the agent's own is allowed.
func (s *SocketConfig) allowsOthers() bool {
	return slices.ContainsFunc(s.Allow, func(a AllowConfig) bool { return int(a.uid) != os.Getuid() })
}

// user returns the user ID of the connection's peer, or unknownUID if that user is not allowed.
func (s *SocketConfig) user(conn net.Conn) uint32 {
	if uid, err := sockpeer.UID(conn); err == nil && slices.ContainsFunc(s.Allow, func(a AllowConfig) bool {
		return a.uid == uid
	}) {
		return uid
	}
	return unknownUID
}

// connections returns the maximum number of open connections for a user.
func (s *SocketConfig) connections(uid uint32) int {
	if len(s.secretsOf(uid)) > 0 {
		return maxOnDemand
	}
	return maxOfUser
}

// close closes the socket and removes it.
func (s *socket) close() {
	_ = s.server.Close()
	_ = s.listener.Close() // the server does not know it yet if Serve has not begun
}

// update replaces the values that the socket serves.
func (s *socket) update(set *values.Set, until time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.until = until
	if s.set != nil && len(set.Changed(s.set)) == 0 {
		s.set = set
		return
	}
	s.set = set
	s.generation++
	close(s.changed)
	s.changed = make(chan struct{})
}

// allowed returns the variables that the requesting user is allowed to read.
func (s *socket) allowed(r *http.Request) []string {
	peer := peerOf(r)
	var out []string
	for _, a := range s.Allow {
		if peer != nil && a.uid == peer.uid {
			out = append(out, a.Variables...)
		}
	}
	return out
}

type valueResponse struct {
	Generation uint64          `json:"generation"`
	Name       string          `json:"name,omitempty"`
	Value      *string         `json:"value,omitempty"`
	Encoding   string          `json:"encoding,omitempty"`
	Secret     string          `json:"secret,omitempty"`
	Version    uint32          `json:"version,omitempty"`
	Values     []valueResponse `json:"values,omitempty"`
	Error      string          `json:"error,omitempty"`
}

func reject(w http.ResponseWriter, reason, text string) {
	sockapi.Fail(w, &client.Error{Reason: reason, Message: text})
}

func (s *socket) list(w http.ResponseWriter, r *http.Request) {
	names := s.allowed(r)
	s.mu.Lock()
	a, set := valueResponse{Generation: s.generation}, cmp.Or(s.set, &values.Set{})
	s.mu.Unlock()
	set = set.Only(func(variable string) bool { return selects(names, variable) })
	for _, v := range set.Values {
		a.Values = append(a.Values, valueResponse{
			Generation: a.Generation, Name: v.Name, Secret: v.Secret, Version: v.Version,
		})
	}
	switch {
	case set.Denied != nil && len(names) > 0:
		sockapi.Fail(w, errValuesDenied)
	case len(set.Unavailable) > 0:
		rejectUnavailable(w, set.Unavailable[0])
	default:
		sockapi.Reply(w, http.StatusOK, a)
	}
}

func rejectUnavailable(w http.ResponseWriter, variable string) {
	reject(w, client.ReasonUnreachable, "the lease or upstream of "+variable+" is unavailable: try again later")
}

// errValuesDenied is returned to socket clients when the cluster denies the agent its values. It
// omits the cluster's error message, which may name the secrets of other local users.
var errValuesDenied = sockapi.Denied("the cluster has denied the agent its values: read the agent's log")

func (s *socket) get(w http.ResponseWriter, r *http.Request) {
	variable := r.PathValue("name")
	if !selects(s.allowed(r), variable) {
		reject(w, hizov1.ReasonNotFound, "value not found for this user")
		return
	}
	if text := r.URL.Query().Get("after"); text != "" {
		after, err := strconv.ParseUint(text, 10, 64)
		wait, err2 := timespan.Parse(r.URL.Query().Get("wait"))
		if err != nil || err2 != nil || wait < 0 || wait > maxWait {
			reject(w, hizov1.ReasonInvalid, "after must be a generation, and wait a time up to 5m: ?after=3&wait=60s")
			return
		}
		s.await(r.Context(), after, wait)
	}
	s.mu.Lock()
	set, generation, until := s.set, s.generation, s.until
	s.mu.Unlock()
	if set == nil || !until.IsZero() && time.Now().After(until) {
		reject(w, client.ReasonUnreachable,
			"the cluster has been unreachable for too long, and the values have expired: try again later")
		return
	}
	if set.Denied != nil {
		sockapi.Fail(w, errValuesDenied)
		return
	}
	if slices.Contains(set.Unavailable, variable) {
		rejectUnavailable(w, variable)
		return
	}
	v, ok := set.Get(variable)
	if !ok {
		reject(w, hizov1.ReasonNotFound, "value not found for this user")
		return
	}
	e := sockapi.Encode(v.Bytes.Reveal())
	sockapi.Reply(w, http.StatusOK, valueResponse{
		Generation: generation, Name: v.Name, Secret: v.Secret, Version: v.Version, Value: &e.Value,
		Encoding: e.Encoding,
	})
}

// await blocks until s.generation exceeds the `after` argument, the timeout expires, or the client
// disconnects.
func (s *socket) await(ctx context.Context, after uint64, most time.Duration) {
	timer := time.NewTimer(most)
	defer timer.Stop()
	for {
		s.mu.Lock()
		newer, changed := s.generation > after, s.changed
		s.mu.Unlock()
		if newer {
			return
		}
		select {
		case <-changed:
		case <-timer.C:
			return
		case <-ctx.Done():
			return
		}
	}
}
