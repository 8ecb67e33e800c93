package config

import (
	"time"

	"github.com/hizo/hizo/cluster/backup/s3"
	"github.com/hizo/hizo/cluster/cloud"
	"github.com/hizo/hizo/cluster/schedule"
)

// Backup configures the destination, schedule and retention of backups. Backups run on the leader,
// so all nodes need the same settings.
type Backup struct {
	// Absolute path of an existing directory. Set either this or `s3`.
	Directory string `yaml:"directory"`
	// An S3-compatible bucket for backups.
	S3 *S3 `yaml:"s3"`

	// Interval between backups. If neither `every` nor `cron` is set, backups run only on request.
	Every time.Duration `yaml:"every"`
	// Schedule in crontab format.
	Cron string `yaml:"cron"`
	// Time zone of `cron`. Default: UTC.
	TimeZone string `yaml:"time_zone"`

	// Minimum number of backups to keep. If neither `keep` nor `keep_for` is set, backups are never
	// deleted.
	Keep int `yaml:"keep"`
	// Minimum age at which a backup is deleted.
	KeepFor time.Duration `yaml:"keep_for"`
}

// S3 is a bucket of an S3-compatible store.
type S3 struct {
	// Required. The server, as `https://HOST[:PORT]`.
	Endpoint string `yaml:"endpoint"`
	// Region of the bucket.
	Region string `yaml:"region"`
	// Required. Name of the bucket.
	Bucket string `yaml:"bucket"`
	// Prefix of the object names.
	Prefix string `yaml:"prefix"`
	// AWS shared credentials file with mode 0600. Can start with `$CREDENTIALS_DIRECTORY/`. Default:
	// the node's cloud role.
	CredentialsFile string `yaml:"credentials_file"`
	// CA of the server. Default: the system's CAs.
	CAFile string `yaml:"ca_file"`
	// Addresses the bucket as BUCKET.HOST instead of HOST/BUCKET.
	HostStyle bool `yaml:"host_style"`
}

// Schedule returns when backups run. It is zero if they run only on request.
func (c Backup) Schedule() schedule.Spec {
	return schedule.Spec{Every: c.Every, Cron: c.Cron, Zone: c.TimeZone}
}

// check does not contact the backup destination.
func (c Backup) check(p *problems) {
	if c.Directory != "" && c.S3 != nil {
		p.addf("backup: set directory or s3, not both")
	}
	scheduled := c.Schedule() != schedule.Spec{}
	if c.Directory == "" && c.S3 == nil && (scheduled || c.Keep != 0 || c.KeepFor != 0) {
		p.addf("backup: the destination is missing; set directory or s3")
	}
	if c.S3 != nil {
		if _, err := s3.Open(c.S3.ClientConfig()); err != nil && c.S3.CAFile == "" {
			p.addf("backup.%w", err)
		}
	}
	if scheduled {
		if _, err := schedule.Parse(c.Schedule()); err != nil {
			p.addf("backup: %w", err)
		}
	}
	if c.Keep < 0 || c.KeepFor < 0 {
		p.addf("backup: keep and keep_for must not be negative")
	}
}

// ClientConfig returns the configuration for package s3.
func (c S3) ClientConfig() s3.Config {
	return s3.Config{
		Endpoint: c.Endpoint, Region: c.Region, Bucket: c.Bucket, Prefix: c.Prefix, Credentials: c.CredentialsFile,
		CA: c.CAFile, HostStyle: c.HostStyle, Role: cloud.S3Role,
	}
}
