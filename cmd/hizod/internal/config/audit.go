package config

import (
	"path/filepath"
)

// Audit restricts the destinations (sinks) to which this node may send the audit log. All nodes
// need the same settings, because any node can become the leader, which sends the log.
type Audit struct {
	// Blocked networks that sinks can connect to anyway, as for `rotation.webhook_allow`.
	SinkAllow Networks `yaml:"sink_allow"`
	// Absolute directories in which file sinks can write. Default: file sinks are disabled.
	SinkDirectories []string `yaml:"sink_directories"`
	// Buckets that can serve as the audit archive, as `https://HOST[:PORT]/BUCKET`. Development
	// clusters allow any bucket.
	ArchiveBuckets []string `yaml:"archive_buckets"`
}

func (c Audit) check(dataDir string, p *problems) {
	p.networks("audit.sink_allow", c.SinkAllow)
	for _, dir := range c.SinkDirectories {
		if !filepath.IsAbs(dir) || IsWithin(dir, dataDir) || IsWithin(dataDir, dir) {
			p.addf("audit.sink_directories: %q must be an absolute path, neither above nor inside data_dir", dir)
		}
	}
}
