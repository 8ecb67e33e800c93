package api_test

import (
	"errors"
	"testing"

	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func errorOf[T any](_ T, err error) error { return err }

func reasonOf(err error) string {
	if err == nil {
		return ""
	}
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(interface {
			GetReason() string
		}); ok {
			return info.GetReason()
		}
	}
	return status.Code(err).String()
}

// why returns the reason of an error from the server or from the client library.
func why(err error) string {
	if e, ok := errors.AsType[*client.Error](err); ok {
		return e.Reason
	}
	return reasonOf(err)
}

func decision(d fsm.Decision) string {
	return map[fsm.Decision]string{fsm.Allowed: "allowed", fsm.Denied: "denied", fsm.Failed: "failed"}[d]
}

func followers(c *apitest.Cluster) (leader *clustertest.Node, others []*clustertest.Node) {
	leader = c.Leader()
	for _, n := range c.Nodes {
		if n != leader {
			others = append(others, n)
		}
	}
	return leader, others
}

// auditLog returns the leader's audit records, starting at sequence number `from`.
func auditLog(t testing.TB, c *apitest.Cluster, from uint64) (records []fsm.AuditRecord) {
	t.Helper()
	store := c.Leader().Store()
	for rec, err := range store.AuditRecords(from, store.AuditSize()) {
		if err != nil {
			t.Fatal(err)
		}
		records = append(records, rec)
	}
	return records
}
