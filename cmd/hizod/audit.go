package main

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/cluster/target"
)

// AuditConfig bounds what audit sinks may do on this machine. The leader runs them, so it must be the same on all nodes.
type AuditConfig struct {
	// SinkAllow are networks in which receivers are allowed although they are refused by default, as with RotationConfig.WebhookAllow.
	SinkAllow []string `yaml:"sink_allow"`
	// SinkDirectories are the directories below which sinks may write files. Without any there are no file sinks.
	SinkDirectories []string `yaml:"sink_directories"`
	// ArchiveBuckets are the buckets that may be an archive, as https://HOST[:PORT]/BUCKET. In a development cluster each may.
	ArchiveBuckets []string `yaml:"archive_buckets"`
}

func (c AuditConfig) networks() (allow []netip.Prefix, err error) {
	for _, text := range c.SinkAllow {
		prefix, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("audit.sink_allow: %q is not a network such as 127.0.0.0/8", text)
		}
		allow = append(allow, prefix.Masked())
	}
	return allow, nil
}

// check returns all mistakes.
func (c AuditConfig) check(dataDir string) error {
	_, err := c.networks()
	for _, dir := range c.SinkDirectories {
		if !filepath.IsAbs(dir) || within(dir, dataDir) || within(dataDir, dir) {
			err = errors.Join(err, fmt.Errorf("audit.sink_directories: %q must be an absolute path, neither above nor inside data_dir", dir))
		}
	}
	return err
}

// newSinks returns the engine that sends the audit log to its sinks while this node is the leader.
func newSinks(c AuditConfig, development bool, members *cluster.Directory, log *slog.Logger) (*sink.Engine, error) {
	allow, err := c.networks()
	if err != nil {
		return nil, err
	}
	dialer := target.GuardedDialer(allow, func() []string { return memberHosts(members) }, "audit.sink_allow")
	return sink.New(sink.Config{
		Kinds: sink.Kinds(), Dial: dialer.DialContext, Directories: c.SinkDirectories, OpenPrivate: gate.OpenPrivate, Logger: log,
		MayArchive: func(bucket string) bool { return development || slices.Contains(c.ArchiveBuckets, bucket) },
	}), nil
}

// markSinkDirectories shows the other nodes which directories this node shares with them.
func markSinkDirectories(c AuditConfig, id string, log *slog.Logger) {
	for _, dir := range c.SinkDirectories {
		if err := sink.MarkDirectory(dir, id); err != nil {
			log.Warn("a directory of audit.sink_directories can't be written", "error", err)
		}
	}
}
