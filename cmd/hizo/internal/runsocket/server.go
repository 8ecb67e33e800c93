// Package runsocket is the private socket of `hizo run`. It speaks the agent's protocol, so that the
// Python package and a nested `hizo run` use the run's login.
//
// A run with a pipeline serves what the cluster grants to that pipeline. Any other run serves only
// the references and encrypted variables that it names. The token is never served. Variables are
// fetched for each request, and secrets are cached as in the agent, so revocation reaches both.
//
// A run that stays its command's parent serves the socket itself. A run that replaces itself with
// the command leaves that to a helper process, which exits when the command does.
package runsocket

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/sockapi"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/secret"
)

// Scope describes the run whose values are served.
type Scope struct {
	Job      values.Job
	Pipeline bool // whether the run acts as a pipeline
	// Hidden names the variables of Job whose value is not in the command's environment.
	Hidden []string
}

// references returns the references to secrets in the variables.
func references(wants []values.Want) (all []name.Reference) {
	for _, w := range wants {
		if w.Ref != nil {
			all = append(all, *w.Ref)
		} else if w.Composed != nil {
			for _, p := range w.Composed.Parts {
				if p.Ref != nil {
					all = append(all, *p.Ref)
				}
			}
		}
	}
	return all
}

func outside(what string) error {
	return sockapi.Denied("the enclosing `hizo run` does not have %s: name it there with --env, or use --pipeline", what)
}

// check returns an error unless the run's socket can serve the variables. Leases and upstreams
// are checked when they are resolved.
func (s Scope) check(wants []values.Want) error {
	if s.Pipeline {
		return nil
	}
	own := references(s.Job.Wants)
	for _, ref := range references(wants) {
		if !slices.Contains(own, ref) {
			return outside(ref.String())
		}
	}
	for _, w := range wants {
		if w.Encrypted != "" && !slices.Contains(s.Job.Wants, w) {
			return outside("the encrypted variable " + w.Name)
		}
	}
	return nil
}

// Server serves the socket of one run.
type Server struct {
	Scope
	Observer Observer // can be nil
	cluster  *client.Client

	mu     sync.Mutex
	leased map[string]secret.Bytes // the run's leases and upstreams, by reference
}

// Update replaces the values of leases and upstreams, which the socket shares but never creates.
func (s *Server) Update(set *values.Set) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, v := range s.leased {
		v.Wipe()
	}
	s.leased = map[string]secret.Bytes{}
	for _, v := range set.WithParts() {
		if _, ok := s.leased[v.Text]; !ok && v.Leased && v.Text != "" {
			s.leased[v.Text] = v.Bytes.Clone()
		}
	}
}

func (s *Server) lease(ref string) (secret.Bytes, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v, ok := s.leased[ref]
	if !ok {
		return v, outside(ref)
	}
	return v.Clone(), nil
}

// keepAfter delays the renewal of the login, so that a short run sends no further request.
const keepAfter = 20 * time.Second

func (s *Server) route(onDemand http.Handler) http.Handler {
	return s.Observer.wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var req sockapi.Request
		var wants []values.Want
		var err error
		switch path, isSecret := strings.CutPrefix(r.URL.Path, "/v1/secrets/"); {
		case path == "/v1/values":
			req.Inherit = true
		case path == "/v1/decrypt", path == "/v1/resolve":
			req, wants, err = sockapi.ReadRequest(w, r)
		case isSecret && !s.Pipeline && !slices.ContainsFunc(references(s.Job.Wants), func(ref name.Reference) bool {
			return ref.Resource.String() == path
		}):
			err = outside(path)
		default:
			onDemand.ServeHTTP(w, r)
			return
		}
		var set *values.Set
		if err == nil {
			set, err = s.resolve(r.Context(), req, wants)
		}
		if err != nil {
			sockapi.Fail(w, err)
			return
		}
		sockapi.ReplyValues(w, set)
	}))
}

// resolve fetches the values of a request from the cluster.
func (s *Server) resolve(ctx context.Context, req sockapi.Request, wants []values.Want) (*values.Set, error) {
	if err := s.check(wants); err != nil {
		return nil, err
	}
	asked := func(variable string) bool {
		return slices.ContainsFunc(wants, func(w values.Want) bool { return w.Name == variable })
	}
	job := values.Job{Execution: s.Job.Execution}
	if req.Inherit {
		job.Wants = slices.DeleteFunc(slices.Clone(s.Job.Wants), func(w values.Want) bool { return asked(w.Name) })
		job.Pipeline = s.Job.Pipeline || s.Pipeline && req.Pipeline != nil
	}
	job.Wants = append(job.Wants, wants...)
	source := values.NewCluster(job, s.cluster, func(string, ...any) {})
	defer source.Close(ctx) // it has no leases and no consumer, so this cannot fail
	source.Lease = func(ref name.LeaseReference) (secret.Bytes, error) { return s.lease(ref.String()) }
	source.Broker = func(_ context.Context, ref name.ConnectReference) (string, error) {
		v, err := s.lease(ref.String())
		return string(v.Reveal()), err
	}
	set, err := source.Fetch(ctx)
	if _, ok := errors.AsType[*values.MissingError](err); ok {
		err = sockapi.Invalid("%v", err)
	}
	if err != nil {
		return nil, err
	}
	if p := req.Pipeline; p != nil && (!job.Pipeline || *p != "" && *p != source.Pipeline()) {
		set.Wipe()
		return nil, sockapi.Denied("the enclosing `hizo run` does not run this pipeline: pass --no-socket to log in again")
	}
	return set.Only(func(variable string) bool {
		return req.Files || asked(variable) || !slices.Contains(s.Hidden, variable)
	}), nil
}
