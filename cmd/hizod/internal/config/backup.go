package config

import (
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/cluster/backup/s3"
	"github.com/hizo/hizo/cluster/schedule"
)

// Backup configures the destination, schedule and retention of backups. Backups run on the leader,
// so all nodes need the same settings.
type Backup struct {
	Directory string `yaml:"directory"` // absolute path of an existing directory
	S3        *S3    `yaml:"s3"`

	// Every is the interval between backups. If neither Every nor Cron is set, backups run only on
	// request.
	Every    time.Duration `yaml:"every"`
	Cron     string        `yaml:"cron"`
	TimeZone string        `yaml:"time_zone"` // time zone for Cron; default UTC

	// A backup is deleted when it is older than KeepFor and at least Keep newer backups exist. If
	// neither is set, backups are never deleted.
	Keep    int           `yaml:"keep"`
	KeepFor time.Duration `yaml:"keep_for"`
}

// S3 is a bucket of an S3-compatible store.
type S3 struct {
	Endpoint        string `yaml:"endpoint"` // https://HOST[:PORT]
	Region          string `yaml:"region"`
	Bucket          string `yaml:"bucket"`
	Prefix          string `yaml:"prefix"`
	CredentialsFile string `yaml:"credentials_file"` // an AWS shared credentials file with mode 0600
	CAFile          string `yaml:"ca_file"`
	HostStyle       bool   `yaml:"host_style"` // address the bucket as BUCKET.HOST instead of HOST/BUCKET
}

// Schedule returns when backups run. It is zero if they run only on request.
func (c Backup) Schedule() schedule.Spec {
	return schedule.Spec{Every: c.Every, Cron: c.Cron, Zone: c.TimeZone}
}

// check validates the backup settings and returns all errors. It does not contact the backup
// destination.
func (c Backup) check() error {
	var errs []error
	if c.Directory != "" && c.S3 != nil {
		errs = append(errs, errors.New("backup: set directory or s3, not both"))
	}
	scheduled := c.Schedule() != schedule.Spec{}
	if c.Directory == "" && c.S3 == nil && (scheduled || c.Keep != 0 || c.KeepFor != 0) {
		errs = append(errs, errors.New("backup: the destination is missing; set directory or s3"))
	}
	if c.S3 != nil {
		if _, err := s3.Open(c.S3.ClientConfig()); err != nil && c.S3.CAFile == "" {
			errs = append(errs, fmt.Errorf("backup.%w", err))
		}
	}
	if scheduled {
		if _, err := schedule.Parse(c.Schedule()); err != nil {
			errs = append(errs, fmt.Errorf("backup: %w", err))
		}
	}
	if c.Keep < 0 || c.KeepFor < 0 {
		errs = append(errs, errors.New("backup: keep and keep_for must not be negative"))
	}
	return errors.Join(errs...)
}

// ClientConfig returns the configuration for package s3.
func (c S3) ClientConfig() s3.Config {
	return s3.Config{
		Endpoint: c.Endpoint, Region: c.Region, Bucket: c.Bucket, Prefix: c.Prefix, Credentials: c.CredentialsFile,
		CA: c.CAFile, HostStyle: c.HostStyle,
	}
}
