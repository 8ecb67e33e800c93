package sink_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/fsm"
)

const (
	sampleCluster = "9f3c1a7e5b2d4c6f8a0b1c2d3e4f5a6b"
	sampleTime    = 1796115600045
)

// sampleBatch returns n records, starting at sequence number 41.
func sampleBatch(n int) sink.Batch {
	b := sink.Batch{Cluster: sampleCluster}
	for i := range n {
		b.Records = append(b.Records, sink.Record{AuditRecord: fsm.AuditRecord{
			Seq: uint64(41 + i), Time: sampleTime, Principal: "user/alice", Action: "reveal",
			Resource: "ml/db", Version: 3,
			Decision: fsm.Allowed, Outcome: fsm.CodeOK,
		}})
	}
	return b
}

func sampleHeartbeat() sink.Batch {
	return sink.Batch{Cluster: sampleCluster, Time: sampleTime + 60_000, Checkpoint: &fsm.Checkpoint{
		Origin: "hizo/" + sampleCluster, Size: 42, Root: []byte("any root hash that has 32 bytes."),
		Time: sampleTime + 1000,
	}}
}

// awkwardBatch returns records with all kinds of line breaks, invalid UTF-8, and too much text.
func awkwardBatch(n int) sink.Batch {
	b := sampleBatch(n)
	for i := range b.Records {
		b.Records[i].Detail = "a\nb\r\x00\u0085\u2028\"\\é\xff"
		b.Records[i].Part = envelope.PrivatePart{
			Addr: netip.MustParseAddr("192.0.2.1"), Reason: strings.Repeat("\né", 3600+i), Request: [16]byte{1},
			Claims: map[string]string{"c": "3", "a": "1", "b": "2"},
		}
	}
	return b
}

// The line format must match the documentation, because operators base searches and alerts on it.
func TestLinesAreAsDocumented(t *testing.T) {
	got := fmt.Sprintf("%s\n%s\n", sampleBatch(1).Lines()[0].Text, sampleHeartbeat().Lines()[0].Text)
	if want := receiversBlock(t, "json"); got != want {
		t.Errorf("got\n%sbut the page has\n%s", got, want)
	}
}

func TestLongLinesAreCutAndMarked(t *testing.T) {
	for _, line := range awkwardBatch(200).Lines() {
		var got struct {
			Principal, Detail, Reason string
			Address                   string `json:"client_address"`
			Claims, Cut               []string
		}
		if err := json.Unmarshal(line.Text, &got); err != nil || len(line.Text) > 7800 ||
			bytes.ContainsAny(line.Text, "\n\r\x00\u0085\u2028") {
			t.Fatalf("%v in %d bytes: %.400q", err, len(line.Text), line.Text)
		}
		if got.Principal != "user/alice" || got.Address != "192.0.2.1" ||
			!strings.HasPrefix(got.Detail, "a\nb\r\x00\u0085") ||
			strings.Trim(got.Reason, "\né") != "" || fmt.Sprint(got.Claims, got.Cut) != "[a=1 b=2 c=3] [reason]" {
			t.Fatalf("%.60q", got)
		}
	}
	b, long := sampleBatch(1), strings.Repeat("\x01", 9000)
	r := &b.Records[0]
	r.Principal, r.Action, r.Resource, r.Detail, r.Policies = long, long, long, long, slices.Repeat([]string{"p"}, 9000)
	r.Part.Claims = map[string]string{long: long}
	if text := b.Lines()[0].Text; len(text) > 7800 || !json.Valid(text) {
		t.Errorf("a record of only long fields gives %d bytes", len(text))
	}
}

func TestRecordAfterARestoreIsNoDuplicate(t *testing.T) {
	after := sampleBatch(1)
	after.Records[0].Principal = "user/bob"
	if id := after.Lines()[0].ID; id == sampleBatch(1).Lines()[0].ID {
		t.Errorf("two records have the id %s", id)
	}
}
