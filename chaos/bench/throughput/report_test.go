package throughput

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

func TestReportTakesMediansAndRatiosOfTheSameRound(t *testing.T) {
	r := report{
		o:       options{clients: []int{64}, ops: []string{"put"}, rounds: 3},
		systems: []system{{name: hizoNow}, {name: etcdName, version: "etcd 3"}},
		cells: map[cell][]measurement{
			{etcdName, "put", 64}: {{rate: 100, p99: 1}, {rate: 200, p99: 1}, {rate: 300, p99: 1}},
			{hizoNow, "put", 64}:  {{rate: 400, p99: 2}, {rate: 400, p99: 2}, {rate: 900, p99: 2}},
		},
	}
	text := r.markdown()
	for _, want := range []string{
		"**3.00×** | 2.00 to 4.00 | 1.3× | met", "**2.00×** | 2.00 to 2.00 | 1× | **missed**", "| put | etcd 3 | 200 |",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing in:\n%s", want, text)
		}
	}
}

func TestMeasureFailsOnOneFailedRequest(t *testing.T) {
	broken := errors.New("rejected")
	_, err := measure(t.Context(), 4, time.Hour, func(_ context.Context, client, i int) error { // until the failure
		if client == 2 && i == 10 {
			return broken
		}
		return nil
	})
	if !errors.Is(err, broken) {
		t.Errorf("got %v, want the request's error", err)
	}
}

func TestReportComparesHTTPWithGRPC(t *testing.T) {
	r := report{
		o:       options{clients: []int{64}, ops: []string{"read", "json1"}},
		systems: []system{{name: hizoNow, version: "Hizo"}, {name: etcdName}},
		cells: map[cell][]measurement{
			{hizoNow, "read", 64}:  {{leader: 30, follower: 10}},
			{hizoNow, "json1", 64}: {{leader: 85, follower: 10}},
		},
	}
	if text := r.costMarkdown(); !strings.Contains(text, "**2.10×** | 2.10 to 2.10 | 2× | **missed**") ||
		strings.Contains(text, "| KV") {
		t.Error(text)
	}
}

func TestSamplesAreWeightedByRequests(t *testing.T) {
	got := aggregate([]measurement{
		{rate: 10, requests: 10, leader: 100, follower: 8}, {rate: 30, requests: 30, leader: 20, follower: 4},
	})
	if want := (measurement{rate: 20, requests: 40, leader: 40, follower: 5}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
