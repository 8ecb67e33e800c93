package main

import (
	"log/slog"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup/s3"
	"github.com/hizo/hizo/cluster/cloud"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

// newSinks returns the engine that sends the audit log to the configured sinks while this node is
// the leader.
func newSinks(
	c config.Audit, development bool, members *cluster.Directory, log *slog.Logger, metrics prometheus.Registerer,
) *sink.Engine {
	dial := target.GuardedDialer(c.SinkAllow.Prefixes(), func() []string { return memberHosts(members) },
		"audit.sink_allow")
	return sink.New(sink.Config{
		Kinds: sink.Kinds(), Dial: dial, Directories: c.SinkDirectories, OpenPrivate: gate.OpenPrivate,
		Logger: log, Metrics: metrics,
		ArchiveAllowed: func(bucket string) bool { return development || slices.Contains(c.ArchiveBuckets, bucket) },
		ArchiveRole: func(bucket string) s3.Role {
			if !slices.Contains(c.ArchiveBuckets, bucket) { // also in development, where the role is a person's
				return nil
			}
			return cloud.AWSRole
		},
	})
}

// markSinkDirectories writes a marker file to each audit sink directory, so that other nodes can
// tell whether they share the directory with this node.
func markSinkDirectories(c config.Audit, id string, log *slog.Logger) {
	for _, dir := range c.SinkDirectories {
		if err := sink.MarkDirectory(dir, id); err != nil {
			log.Warn("a directory of audit.sink_directories can't be written", "error", err)
		}
	}
}
