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
	// Blocked networks that sinks can connect to anyway, as for `rotation.webhook_allow`.
	SinkAllow []string `yaml:"sink_allow"`
	// Absolute directories in which file sinks can write. Default: file sinks are disabled.
	SinkDirectories []string `yaml:"sink_directories"`
	// Buckets that can serve as the audit archive, as `https://HOST[:PORT]/BUCKET`. Development
	// clusters allow any bucket.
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
