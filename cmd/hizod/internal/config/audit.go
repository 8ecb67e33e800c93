package config

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
)

// Audit bounds what audit sinks may do on this machine. The leader runs them, so it must be the same on all nodes.
type Audit struct {
	// SinkAllow are networks in which receivers are allowed although they are refused by default, as with Rotation.WebhookAllow.
	SinkAllow []string `yaml:"sink_allow"`
	// SinkDirectories are the directories below which sinks may write files. Without any there are no file sinks.
	SinkDirectories []string `yaml:"sink_directories"`
	// ArchiveBuckets are the buckets that may be an archive, as https://HOST[:PORT]/BUCKET. In a development cluster each may.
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

// check returns all mistakes.
func (c Audit) check(dataDir string) error {
	_, err := c.Networks()
	for _, dir := range c.SinkDirectories {
		if !filepath.IsAbs(dir) || IsWithin(dir, dataDir) || IsWithin(dataDir, dir) {
			err = errors.Join(err, fmt.Errorf("audit.sink_directories: %q must be an absolute path, neither above nor inside data_dir", dir))
		}
	}
	return err
}
