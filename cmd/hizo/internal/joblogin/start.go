package joblogin

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Start is like Connect, but postpones the login. The first call to the returned Injector logs in
// and fetches the secret values in a single RPC. By default, that RPC may return no token. Set
// keepToken if the job needs a token for other RPCs.
func (c *Job) Start(s *cli.Session, keepToken bool) (*client.Client, inject.Injector, error) {
	cl, err := c.newClient(s)
	switch {
	case err != nil:
		return nil, nil, err
	case c.tokens == nil:
		return cl, cl.Secrets(), nil
	}
	keepToken = keepToken || c.Shares && !c.repeatable()
	return cl, &starter{tokens: c.tokens, secrets: cl.Secrets(), keepToken: keepToken, shares: c.Shares}, nil
}

// starter is an inject.Injector whose first call logs in and fetches the values in one RPC.
type starter struct {
	tokens    *workloadTokens
	secrets   hizov1.SecretServiceClient
	keepToken bool
	shares    bool // see Job.Shares
}

// maxStartRequest is the maximum size, in bytes, of an InjectRequest that is sent together with the
// login credential in a Start RPC. A larger request needs a separate login first.
const maxStartRequest = 40 << 10

// Inject implements inject.Injector.
func (s *starter) Inject(
	ctx context.Context, req *hizov1.InjectRequest, opts ...grpc.CallOption,
) (*hizov1.InjectResponse, error) {
	t := s.tokens
	t.mu.Lock()
	if t.token != "" || proto.Size(req) > maxStartRequest {
		t.mu.Unlock()
		if _, err := t.get(ctx); err != nil {
			return nil, err
		}
		return s.secrets.Inject(ctx, req, opts...)
	}
	defer t.mu.Unlock()
	began := t.now()
	out, jwt, err := s.start(ctx, req, "", opts)
	if e, ok := errors.AsType[*client.Error](err); ok && e.Reason == hizov1.ReasonUnauthenticated && jwt != "" &&
		t.now().Sub(began) > retryLogin {
		// The JWT may have expired while the job was waiting for a busy cluster. Retry if the
		// platform has issued a newer one.
		if again, newer, errAgain := s.start(ctx, req, jwt, opts); newer != "" {
			out, err = again, errAgain
		}
	}
	if out.GetLogin() != nil {
		t.accept(out.GetLogin())
	}
	return out.GetInject(), err
}

// start calls the Start RPC. It also returns the JWT that it sent, if any. `rejected` is a JWT that
// the cluster has already rejected. If the job's current JWT is still that one, start sends
// nothing.
func (s *starter) start(
	ctx context.Context, req *hizov1.InjectRequest, rejected string, opts []grpc.CallOption,
) (_ *hizov1.StartResponse, jwt string, err error) {
	start, err := s.tokens.credential(ctx)
	if jwt = start.GetJwt().GetToken(); err != nil || jwt != "" && jwt == rejected {
		return nil, "", err
	}
	start.Inject, start.IssueToken, start.IssueTokenIfSingleUse = req, s.keepToken, s.shares
	out, err := s.secrets.Start(ctx, start, opts...)
	return out, jwt, err
}

// NewSource returns the source from which a job fetches its secret values. If the job needs stored
// secrets, the login is postponed until the first Fetch. Otherwise NewSource logs in immediately.
// See Start for the keepToken argument.
func (c *Job) NewSource(s *cli.Session, job values.Job, keepToken bool) (*values.Cluster, error) {
	if !job.Injects() {
		cl, err := c.Connect(s)
		if err != nil {
			return nil, err
		}
		return values.NewCluster(job, cl, s.Note), nil
	}
	cl, injector, err := c.Start(s, keepToken || job.NeedsToken())
	if err != nil {
		return nil, err
	}
	source := values.NewCluster(job, cl, s.Note)
	source.Injector = injector
	return source, nil
}
