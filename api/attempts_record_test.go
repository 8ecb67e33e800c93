package api_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// hangingUp wraps a node to simulate a client that disconnects after its call is authorized, but
// before the call's audit record is proposed.
type hangingUp struct {
	api.Node
	cancel atomic.Pointer[context.CancelFunc]
}

func (h *hangingUp) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if cancel := h.cancel.Swap(nil); cancel != nil {
		(*cancel)()
		select {
		case <-ctx.Done():
		case <-time.After(time.Second): // the audit record's context outlives the client's
		}
	}
	return h.Node.Propose(ctx, cmd)
}

// Allowed calls are audited like denied ones, even if the client disconnects.
func TestDisconnectedCallsAreAudited(t *testing.T) {
	t.Parallel()
	node := &hangingUp{}
	c := apitest.Start(t, apitest.Options{
		Options:   clustertest.Options{Nodes: 1},
		Configure: func(conf *api.Config) { node.Node, conf.Node = conf.Node, node },
	})
	hurried := func() context.Context {
		ctx, cancel := context.WithCancel(t.Context())
		node.cancel.Store(&cancel)
		return ctx
	}
	if _, err := c.Engineer.Identities().ListUsers(hurried(), &hizov1.ListIdentitiesRequest{}); err == nil {
		t.Fatal("a client that hung up got a response")
	}
	c.Await("the call on record", func() bool { return counted(t, c, "user/alice", "user.list", fsm.Failed) == 1 })

	share, err := c.Shares[0].Text()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Client().Cluster().ApproveAccess(hurried(),
		&hizov1.ApproveAccessRequest{CodeHash: make([]byte, 32), Share: share}); err == nil {
		t.Fatal("a key holder who hung up got a response")
	}
	c.Await("the approval on record", func() bool {
		return counted(t, c, "anonymous", "access.approve", fsm.Allowed) == 1
	})
}

// A one-time credential is easily leaked once it has been used, so anyone may be able to replay it.
// Replays must not create more audit records than other unauthenticated requests do.
func TestSpentCredentialsAreCounted(t *testing.T) {
	t.Parallel()
	c := startCI(t)
	ctx, logins := t.Context(), c.Cluster.Client().Auth()
	c.issuer(&hizov1.Issuer{Name: "ci", Url: c.URL, Keys: c.JWKS(), Once: true})
	jwt, x := c.GitHub(c.audience, nil), newCeremony(t, c.Cluster)
	x.approve(0)
	x.approve(1)
	id, err := c.Engineer.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: "ml/train"})
	if err != nil {
		t.Fatal(err)
	}
	const attempts = 60
	for kind, login := range map[string]func() error{
		"secret id": func() error {
			return errorOf(logins.LoginWorkload(ctx, &hizov1.LoginWorkloadRequest{
				Workload: "ml/train", SecretId: id.GetSecretId(), ClientKey: apitest.ClientKey(),
			}))
		},
		"enrollment code": func() error {
			return errorOf(logins.Enroll(ctx, &hizov1.EnrollRequest{
				Code: x.code.Reveal(), User: "erin", Password: []byte(apitest.Password), ClientKey: apitest.ClientKey(),
			}))
		},
		"JWT": func() error {
			return errorOf(logins.LoginToken(ctx,
				&hizov1.LoginTokenRequest{Token: jwt, ClientKey: apitest.ClientKey()}))
		},
	} {
		if err := login(); err != nil {
			t.Fatal(err)
		}
		before := c.Leader().Store().AuditSize()
		for range attempts {
			if err := login(); apitest.Reason(err) != hizov1.ReasonUsed {
				t.Fatalf("a used %s: %v", kind, err)
			}
		}
		if n := c.Leader().Store().AuditSize() - before; n > attempts*2/3 {
			t.Errorf("%d attempts with a used %s are %d records", attempts, kind, n)
		}
	}
	if !t.Failed() {
		c.Await("the others counted", func() bool {
			return counted(t, c.Cluster, "anonymous", "login", fsm.Failed) >= 2*attempts
		})
	}
}
