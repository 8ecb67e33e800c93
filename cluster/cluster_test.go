package cluster_test

import (
	"testing"

	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

func record(action string) fsm.Command {
	return fsm.Command{Principal: "user/test", Audits: []fsm.Audit{{
		Action: action, Resource: "cluster", Decision: fsm.Denied,
	}}}
}

func TestOneNode(t *testing.T) {
	c := clustertest.New(t, clustertest.Options{Nodes: 1})
	c.Init()
	n := c.Nodes[0]
	before := n.Store().AuditSize()
	result := c.Must(record("list"))
	// Leader tasks may commit their own records before and after the test's record.
	var found []uint64
	at := before
	for r, err := range n.Store().AuditRecords(before, n.Store().AuditSize()) {
		if err != nil {
			t.Fatal(err)
		}
		if r.Principal != "node/"+n.ID {
			found = append(found, at)
		}
		at++
	}
	if len(found) != 1 || found[0] != result.Audit {
		t.Fatalf("new records at %v; want one, at %d", found, result.Audit)
	}
}

func TestThreeNodes(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	c.Must(record("list"))
}
