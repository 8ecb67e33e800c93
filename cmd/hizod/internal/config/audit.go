package config

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
)

// Audit restricts the destinations (sinks) to which this node may send the audit log. All nodes
// need the same settings, because any node can become the leader, which sends the log.
type Audit struct {
	// SinkAllow lists networks that audit sinks may connect to although they are blocked by
	// default. See Rotation.WebhookAllow for the blocked networks.
	SinkAllow []string `yaml:"sink_allow"`
	// SinkDirectories are the directories below which sinks may write files. If the list is empty,
	// file sinks are disabled.
	SinkDirectories []string `yaml:"sink_directories"`
	// ArchiveBuckets lists the buckets that may be used as an audit archive, as
	// https://HOST[:PORT]/BUCKET. A development cluster allows any bucket.
	ArchiveBuckets []string `yaml:"archive_buckets"`
}

// Networks parses SinkAllow.
func (c Audit) Networks() (allow []netip.Prefix, err error) {
	for _, text := range c.SinkAllow {
		prefix, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("audit.sink_allow: %q is not a network such as 127.0.0.0/8", text)
		}
		allow = append(allow, prefix.Masked())
	}
	return allow, nil
}

// check validates the audit settings and returns all errors.
func (c Audit) check(dataDir string) error {
	_, err := c.Networks()
	for _, dir := range c.SinkDirectories {
		if !filepath.IsAbs(dir) || IsWithin(dir, dataDir) || IsWithin(dataDir, dir) {
			err = errors.Join(err, fmt.Errorf(
				"audit.sink_directories: %q must be an absolute path, neither above nor inside data_dir", dir))
		}
	}
	return err
}
