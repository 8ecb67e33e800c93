package soak

import (
	"math/rand/v2"
	"strings"
	"testing"
)

func TestJudge(t *testing.T) {
	during := func(minute, from, to float64) float64 {
		if minute >= from && minute < to {
			return 1
		}
		return 0
	}
	for name, c := range map[string]struct {
		change func(s *sample, minute float64)
		want   string // prefix of the single expected finding
	}{
		"healthy":            {func(*sample, float64) {}, ""},
		"caches fill":        {func(s *sample, m float64) { s.anonymous += 2 * min(m, 30) }, ""},
		"becomes the leader": {func(s *sample, m float64) { s.goroutines += 80 * during(m, 40, 60) }, ""},
		"busier machine": {
			func(s *sample, m float64) { s.usual, s.slow, s.fast = m, 50*m, s.fast+m*float64(int(m)%2) }, "",
		},
		"overloaded machine":       {func(s *sample, m float64) { s.fast, s.busy = m/2, m/6 }, ""},
		"slower on a busy machine": {func(s *sample, m float64) { s.fast, s.busy = m/2, 5 }, "trend in latency"},
		"restarts":                 {func(s *sample, m float64) { s.unresponsive = int(m)%10 == 0 }, ""},
		"short run":                {func(s *sample, m float64) { s.requests, s.anonymous = 100*m, 2*m }, ""},
		"memory leaks":             {func(s *sample, m float64) { s.anonymous += m }, "trend in anonymous"},
		"mapping grows":            {func(s *sample, m float64) { s.mapped += 4 * m }, "trend in mapped"},
		"descriptors leak":         {func(s *sample, m float64) { s.descriptors += 2 * m }, "trend in descriptors"},
		"goroutines leak":          {func(s *sample, m float64) { s.goroutines += m }, "trend in goroutines"},
		"snapshots stay":           {func(s *sample, m float64) { s.disk += 10 * m }, "trend in disk"},
		"slower and slower":        {func(s *sample, m float64) { s.fast += m / 2 }, "trend in latency"},
		"large from the start":     {func(s *sample, _ float64) { s.anonymous = 150 }, "anonymous memory stayed"},
		"one early peak":           {func(s *sample, m float64) { s.peak += 100 * during(m, 2, 3) }, "peak"},
		"hangs":                    {func(s *sample, m float64) { s.unresponsive = m > 50 }, "no response"},
	} {
		random := rand.New(rand.NewPCG(1, 2))
		about := func(v float64) float64 { return v * (1 + random.Float64()/10) }
		var hour []sample
		for m := 0.0; m < 60; m++ {
			s := sample{requests: 4800 * m, anonymous: about(70), peak: about(180), mapped: about(60),
				descriptors: about(40) + m/4,
				goroutines:  about(60), disk: about(100) + 2*m, fast: about(2)}
			c.change(&s, m)
			hour = append(hour, s)
		}
		got := judge(hour)
		if len(got) != min(len(c.want), 1) || len(got) == 1 && !strings.HasPrefix(got[0], c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
