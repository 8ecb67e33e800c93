package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/sockapi"
	"github.com/hizo/hizo/cmd/hizo/internal/sockpeer"
)

// maxProcessName is the maximum length of a client process's ID and of its name, in bytes.
const maxProcessName = 64

// routeSecrets registers the endpoints that docs/guides/agent.md describes under "Secrets on demand". Only
// users whose socket.allow entry lists secrets can call these endpoints.
func (s *socket) routeSecrets(mux *http.ServeMux) {
	for pattern, call := range map[string]func(http.ResponseWriter, *http.Request, *peerConn) error{
		"GET /v1/secrets":                            s.listSecrets,
		"GET /v1/secrets/{secret...}":                s.getSecret,
		"POST /v1/decrypt":                           s.decrypt,
		"GET /v1/processes/{id}":                     s.stream,
		"PUT /v1/processes/{id}/uses/{secret...}":    s.use,
		"DELETE /v1/processes/{id}/uses/{secret...}": s.done,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if peer := peerOf(r); peer == nil || len(s.secretsOf(peer.uid)) == 0 {
				sockapi.Fail(w, sockapi.Denied(
					"the agent gives this user no secrets: add the user with secrets to socket.allow of the agent"))
			} else if err := call(w, r, peer); err != nil {
				sockapi.Fail(w, err)
			}
		})
	}
}

// secretsOf returns the patterns of the secrets that a user is allowed to read.
func (s *SocketConfig) secretsOf(uid uint32) (patterns []string) {
	for _, a := range s.Allow {
		if a.uid == uid {
			patterns = append(patterns, a.Secrets...)
		}
	}
	return patterns
}

func matches(patterns []string, secret string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool {
		return p == "*" || p == secret || strings.HasSuffix(p, "/") && strings.HasPrefix(secret, p)
	})
}

// secret returns the secret named in the request, or an error if the peer is not allowed to read
// it.
func (s *socket) secret(r *http.Request, peer *peerConn) (name.Resource, error) {
	secret, err := name.ParseResource(r.PathValue("secret"))
	if err != nil {
		return secret, sockapi.Invalid("%v", err)
	}
	if !matches(s.secretsOf(peer.uid), secret.String()) {
		return secret, sockapi.Denied("the agent does not give %s to this user: add it to secrets in socket.allow of the agent",
			secret)
	}
	return secret, nil
}

func (s *socket) listSecrets(w http.ResponseWriter, r *http.Request, peer *peerConn) error {
	all, err := s.processes.secrets.list(r.Context())
	if err != nil {
		return err
	}
	patterns, list := s.secretsOf(peer.uid), []listed{}
	for _, item := range all.Value {
		if matches(patterns, item.Secret) {
			list = append(list, item)
		}
	}
	sockapi.Reply(w, http.StatusOK, map[string][]listed{"secrets": list})
	return nil
}

// decrypt opens encrypted variables. They belong to no secret, so the user needs the pattern "*".
func (s *socket) decrypt(w http.ResponseWriter, r *http.Request, peer *peerConn) error {
	if !slices.Contains(s.secretsOf(peer.uid), "*") {
		return sockapi.Denied(`the agent does not decrypt for this user: add "*" to secrets in socket.allow of the agent`)
	}
	return sockapi.Decrypt(w, r, s.processes.secrets.cluster, s.processes.secrets.execution)
}

type secretResponse struct {
	listed
	Fields map[string]sockapi.Encoded `json:"fields"`
}

func (s *socket) getSecret(w http.ResponseWriter, r *http.Request, peer *peerConn) error {
	secret, err := s.secret(r, peer)
	if err != nil {
		return err
	}
	query, ref := r.URL.Query(), name.Reference{Resource: secret}
	id := processID{peer.uid, query.Get("process")}
	if ref.Version, err = strconv.ParseUint(cmp.Or(query.Get("version"), "0"), 10, 32); err != nil ||
		ref.Version != 0 && id.id != "" {
		return sockapi.Invalid("version must be a number, and a process follows only the current version")
	}
	if query.Get("fresh") == "1" {
		s.processes.secrets.refresh(r.Context(), ref, id.id != "")
	}
	got, err := s.fetch(r.Context(), ref, id)
	if err != nil {
		return err
	}
	a := secretResponse{listed{secret.String(), got.GetVersion()}, map[string]sockapi.Encoded{}}
	for field, value := range got.GetFields() {
		if ref.Field = field; s.allows == nil || s.allows(ref) {
			a.Fields[field] = sockapi.Encode(value)
		}
	}
	if s.allows != nil && len(a.Fields) == 0 {
		return sockapi.Denied("the enclosing `hizo run` has no field of this version of %s", secret)
	}
	sockapi.Reply(w, http.StatusOK, a)
	return nil
}

func (s *socket) fetch(ctx context.Context, ref name.Reference, id processID) (*hizov1.RevealResponse, error) {
	if id.id != "" {
		return s.processes.use(ctx, id, ref.Resource, hold{})
	}
	e, err := s.processes.secrets.get(ctx, ref, false)
	if err != nil {
		return nil, err
	}
	return e.Value, nil
}

// stream sends a client process the current versions of the secrets that it uses. When the stream
// closes, the process no longer counts as using them.
func (s *socket) stream(w http.ResponseWriter, r *http.Request, peer *peerConn) error {
	// Reject a request that has a body, because net/http does not detect a client's disconnect
	// while the body is unread.
	if len(r.PathValue("id")) > maxProcessName || r.ContentLength != 0 {
		return sockapi.Invalid("the id of a process has at most %d bytes, and this request has no body", maxProcessName)
	}
	ctx, end := context.WithCancel(r.Context())
	defer end()
	p := &process{pid: sockpeer.PID(peer.Conn), name: printable(cmp.Or(r.URL.Query().Get("name"), "process"),
		maxProcessName), end: end}
	leave := s.processes.register(processID{peer.uid, r.PathValue("id")}, p)
	defer leave()
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("Connection", "close")
	out := http.NewResponseController(w)
	var told map[string]uint32
	for {
		if versions := s.processes.current(p); told == nil || !maps.Equal(versions, told) {
			_ = out.SetWriteDeadline(time.Now().Add(writeTimeout))
			if json.NewEncoder(w).Encode(map[string]any{"versions": versions}) != nil || out.Flush() != nil {
				end()
			}
			told = versions
		}
		select {
		case <-p.wakeup:
		case <-ctx.Done():
			return nil
		}
	}
}

func (s *socket) use(w http.ResponseWriter, r *http.Request, peer *peerConn) error {
	secret, err := s.secret(r, peer)
	if err != nil {
		return err
	}
	var h hold
	if json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBody)).Decode(&h) != nil || h.Version == 0 {
		return sockapi.Invalid(`name the oldest version in use, in at most %d bytes: {"version": 7, "note": "1 connection"}`,
			maxBody)
	}
	h.Note = printable(h.Note, hizov1.MaxNote)
	if _, err := s.processes.use(r.Context(), processID{peer.uid, r.PathValue("id")}, secret, h); err != nil {
		return err
	}
	sockapi.Reply(w, http.StatusOK, struct{}{})
	return nil
}

func (s *socket) done(w http.ResponseWriter, r *http.Request, peer *peerConn) error {
	secret, err := s.secret(r, peer)
	if err != nil {
		return err
	}
	if err := s.processes.releaseHold(processID{peer.uid, r.PathValue("id")}, secret); err != nil {
		return err
	}
	sockapi.Reply(w, http.StatusOK, struct{}{})
	return nil
}
