package replica

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Profile selects Raft's timeouts.
type Profile string

// With the LAN profile, a new leader is elected within a second (in simulations: median 0.59 s,
// 95th percentile 0.80 s). The WAN profile uses Raft's default timeouts, and is meant for links
// with a latency of about 100 ms.
const (
	LAN Profile = "lan"
	WAN Profile = "wan"
)

// Size limits of the Raft log. All but maxTrailing are in bytes. Limiting only the number of
// entries is not enough: an entry can be 256 KiB, so 10,000 entries could take gigabytes.
const (
	snapshotBytes = 64 << 20
	trailingBytes = 32 << 20
	maxTrailing   = 10240
	catchUpBytes  = 2 << 30
)

// maxAppendEntries is the maximum number of log entries in one AppendEntries request. The size of a
// request in bytes is limited by AppendGuard.
const maxAppendEntries = 64

func RaftConfig(cfg Config, notify chan<- bool) (*raft.Config, error) {
	rc := raft.DefaultConfig()
	rc.LocalID = raft.ServerID(cfg.ID)
	switch cfg.Profile {
	case LAN, "":
		// A follower starts an election after one to two heartbeat timeouts without a leader. Other
		// followers vote only once they have timed out too. With three nodes, 95% of elections
		// finish within 2.7 heartbeat timeouts.
		rc.HeartbeatTimeout = 300 * time.Millisecond
		rc.ElectionTimeout = 300 * time.Millisecond
		rc.LeaderLeaseTimeout = 300 * time.Millisecond
	case WAN:
	default:
		return nil, fmt.Errorf("unknown raft profile %q: use %q or %q", cfg.Profile, LAN, WAN)
	}
	rc.CommitTimeout = 50 * time.Millisecond
	rc.MaxAppendEntries = maxAppendEntries
	rc.TrailingLogs = maxTrailing
	rc.SnapshotThreshold = 8192
	rc.NotifyCh = notify
	rc.NoLegacyTelemetry = true
	rc.Logger = raftLogger(cfg.Logger, "raft")
	return rc, nil
}

// NewRaftTransport returns a transport that sends Raft's RPCs over the given stream layer.
// Pipelining is turned off (MaxRPCsInFlight is 1), because with pipelining, replication can stall
// after a follower has rejected an append (hashicorp/raft#612).
func NewRaftTransport(stream raft.StreamLayer, snapshot func() (index, term uint64), log *slog.Logger) *AppendGuard {
	return NewAppendGuard(raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: stream, MaxPool: 3, MaxRPCsInFlight: 1, Timeout: 2 * time.Second,
		Logger: raftLogger(log, "raft-net"),
	}), snapshot)
}

// raftLogger returns a logger that writes Raft's messages to slog. The messages may include log
// entries. That is safe, because secrets in log entries are encrypted.
func raftLogger(log *slog.Logger, name string) hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{
		Name: name, Level: hclog.Info, DisableTime: true, Output: &lineLogger{log: log.With("component", name)},
	})
}

// lineLogger writes each distinct message at most maxRepeats times a minute. While a member is
// down, Raft repeats its messages several times a second.
type lineLogger struct {
	log   *slog.Logger
	began time.Time
	// counts holds how often each message was logged this minute. The key omits the message's error
	// text, which contains varying port numbers.
	counts map[string]int
}

const maxRepeats = 3

// Write writes one line. hclog never calls it concurrently.
func (l *lineLogger) Write(line []byte) (int, error) {
	level := slog.LevelInfo
	text := bytes.TrimSpace(line)
	for prefix, as := range map[string]slog.Level{
		"[ERROR]": slog.LevelError, "[WARN]": slog.LevelWarn, "[DEBUG]": slog.LevelDebug, "[TRACE]": slog.LevelDebug,
		"[INFO]": slog.LevelInfo,
	} {
		if rest, ok := bytes.CutPrefix(text, []byte(prefix)); ok {
			level, text = as, bytes.TrimSpace(rest)
			break
		}
	}
	if now := time.Now(); l.counts == nil || now.Sub(l.began) >= time.Minute {
		l.began, l.counts = now, make(map[string]int)
	}
	what, _, _ := strings.Cut(string(text), " error=")
	l.counts[what]++
	if l.counts[what] <= maxRepeats {
		l.log.Log(context.Background(), level, string(text))
	}
	return len(line), nil
}
