package vaultapi_test

import (
	"context"
	"errors"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/service/health"
	"github.com/hizo/hizo/api/vaultapi"
	"github.com/hizo/hizo/api/vaultapi/wire"
	"github.com/hizo/hizo/cluster/clustertest"
)

// Vault clients retry after 429 and 5xx. Every outage must have such a status, and no denial.
func TestOutagesAreRetried(t *testing.T) {
	notRetried := []string{
		// The client has to change its request, or delete something.
		hizov1.ReasonConflict, hizov1.ReasonRequestReused, hizov1.ReasonLimit,
		// A write may have taken effect.
		hizov1.ReasonResponseLost, hizov1.ReasonRequestExpired,
		// The Vault API calls no method that returns these.
		hizov1.ReasonBackup, hizov1.ReasonLeadershipTransfer,
	}
	found := regexp.MustCompile(`\sReason\w+ += "(\w+)"`).FindAllSubmatch(must(os.ReadFile("../hizov1/meta.go")), -1)
	if len(found) == 0 {
		t.Fatal("no reasons found")
	}
	for _, match := range found {
		reason := string(match[1])
		want := client.IsOutage(&client.Error{Reason: reason}) && !slices.Contains(notRetried, reason)
		if got := wire.ErrorOf(apierror.New(reason)).Status; (got == 429 || got >= 500) != want {
			t.Errorf("%s has the status %d", reason, got)
		}
	}
}

func TestHealthFailsWithoutALeader(t *testing.T) {
	t.Parallel()
	c, alice := start(t, apitest.Options{Options: clustertest.Options{Nodes: 3}})
	last := follower(c)
	alice = alice.at(c.Addr(last.ID))
	for _, n := range c.Nodes {
		if n.ID != last.ID {
			c.Kill(n)
		}
	}
	c.Await("the loss of the leader", func() bool { return last.Status().Leader.ID == "" })
	for _, query := range []string{"", "?standbyok=true", "?standbycode=200"} {
		alice.want("GET sys/health"+query, 503, `"sealed":false`)
	}
	alice.want("GET sys/health?standbycode=299&sealedcode=299", 299) // as Vault's Go client asks
	alice.want("GET sys/seal-status", 200)
}

// stalledNode is a connection to the health service of a stalled node. Any other call panics,
// because it could block on such a node.
type stalledNode struct {
	grpc.ClientConnInterface
	health.Node
}

func (stalledNode) Stalled() error { return errors.New("no progress") }

func (n stalledNode) Invoke(ctx context.Context, _ string, args, reply any, _ ...grpc.CallOption) error {
	out, err := health.New(health.Config{Node: n}).Check(ctx, args.(*grpc_health_v1.HealthCheckRequest))
	proto.Merge(reply.(proto.Message), out)
	return err
}

func TestHealthFailsOnAStalledNode(t *testing.T) {
	for _, query := range []string{"", "?standbyok=true&sealedcode=204&uninitcode=204"} {
		w := httptest.NewRecorder()
		vaultapi.Options{}.New(stalledNode{}).ServeHTTP(w, httptest.NewRequest("GET", "/v1/sys/health"+query, nil))
		if w.Code != 503 {
			t.Errorf("%q: status %d", query, w.Code)
		}
	}
}
