package sink_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/fsm"
)

// Each receiver is stopped while records are being sent. The cluster keeps writing records and
// loses its leader. The receivers must catch up after they restart.
func TestReceiversCatchUp(t *testing.T) {
	engines := map[string]*sink.Engine{}
	c := clustertest.Start(t, clustertest.Options{Development: true, CheckpointEvery: 200 * time.Millisecond,
		LeaderTasks: func(id string) []cluster.LeaderTask {
			engines[id] = sink.New(sink.Config{Kinds: sink.Kinds(), Second: 40 * time.Millisecond})
			return []cluster.LeaderTask{engines[id].RunLeaderTask}
		}})
	var receivers []liveReceiver
	for _, kind := range networkKinds {
		if *collectorBin != "" || kind != "splunk" && kind != "loki" && kind != "otlp" {
			r := startLiveReceiver(t, kind)
			r.putSink(t, c)
			receivers = append(receivers, r)
		}
	}
	work := func(records int) {
		for range records / 20 {
			cmd := fsm.Command{Principal: "user/alice"}
			for i := range 20 {
				cmd.Audits = append(cmd.Audits, fsm.Audit{
					Action: "reveal", Resource: fmt.Sprint("ml/", i), Decision: fsm.Denied,
				})
			}
			c.Must(cmd)
		}
	}
	allFail := func() bool { return engines[c.Leader().ID].Failing() == len(receivers) }

	for _, r := range receivers {
		c.Await("the first lines of "+r.kind, func() bool { return len(r.Lines(t)) > 0 })
		work(100)
		r.Stop(t)
	}
	work(1200)
	c.Await("all sinks fail", allFail)
	c.Kill(c.Leader())
	c.Await("all sinks fail at the next leader", allFail)
	for _, r := range receivers {
		r.Start(t)
	}

	size := c.Leader().Store().AuditSize()
	for _, r := range receivers {
		c.Await(r.kind+" has caught up", func() bool { return c.Leader().Store().SinkCursor(r.kind).Next >= size })
		c.Await(r.kind+" has stored the last record", func() bool { // a receiver acknowledges lines before it writes them
			return slices.ContainsFunc(r.Lines(t), func(line string) bool {
				var record struct{ Seq uint64 }
				return json.Unmarshal([]byte(line[max(0, strings.Index(line, "{")):]), &record) == nil &&
					record.Seq >= size-1
			})
		})
		stored, duplicates := map[uint64]string{}, 0
		for _, line := range r.Lines(t) {
			var record struct{ Seq *uint64 }
			if err := json.Unmarshal([]byte(line[max(0, strings.Index(line, "{")):]), &record); err != nil ||
				record.Seq == nil {
				continue // a heartbeat, or a line that was truncated when the receiver stopped
			}
			if before, ok := stored[*record.Seq]; ok {
				if duplicates++; before != line {
					t.Fatalf("%s has got one record in two forms:\n%s\n%s", r.kind, before, line)
				}
			}
			stored[*record.Seq] = line
		}
		for seq := range size {
			if stored[seq] == "" {
				t.Fatalf("%s lacks record %d of %d", r.kind, seq, size)
			}
		}
		t.Logf("%s has all %d records, and %d duplicates", r.kind, size, duplicates)
	}
}

// putSink creates and activates a sink that sends to the receiver. The sink's name is the same as
// its kind.
func (r liveReceiver) putSink(t *testing.T, c *clustertest.Cluster) {
	t.Helper()
	keys, err := c.Leader().Keyring()
	if err != nil {
		t.Fatal(err)
	}
	cl, _ := c.Leader().Store().Cluster()
	settings := networkSettings(r.kind, r.credential, r.options)
	s := settings.Sink
	s.Name, s.ID = r.kind, [8]byte{1}
	if s.Credential, err = sink.SealCredential(keys, cl.AuditGeneration, s, settings.Credential); err != nil {
		t.Fatal(err)
	}
	mac, err := keys.MAC(cl.MACGeneration, s.MACDomain(), s.MACBody())
	if err != nil {
		t.Fatal(err)
	}
	c.Must(fsm.Command{
		Principal: "user/alice", Body: &fsm.SinkEnactNow{
			Change: fsm.SinkChange{ID: r.kind, By: "user/alice", Sink: s}, MAC: mac,
		},
		Audits: []fsm.Audit{{Action: sink.ActionEnact, Resource: fsm.ObjSink(s.Name), Decision: fsm.Allowed}},
	})
}
