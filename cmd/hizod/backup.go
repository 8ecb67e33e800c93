package main

import (
	"context"
	"io"
	"log/slog"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/backup/s3"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/cmd/hizod/internal/reload"
	"github.com/hizo/hizo/cmd/internal/about"
	"github.com/hizo/hizo/fsm"
)

// openDestination opens the backup destination. It returns nil if none is configured.
func openDestination(c config.Backup) (backup.Destination, error) {
	switch {
	case c.Directory != "":
		return backup.OpenDir(c.Directory)
	case c.S3 != nil:
		return s3.Open(c.S3.ClientConfig())
	}
	return nil, nil
}

// newBackups returns the backup scheduler, or nil if no destination is configured.
func newBackups(
	c config.Backup, log *slog.Logger, metrics prometheus.Registerer, settings *reload.Set,
) (*scheduler.Scheduler, error) {
	destination, err := openDestination(c)
	if err != nil || destination == nil {
		return nil, err
	}
	if bucket, ok := destination.(*s3.Bucket); ok && c.S3.CAFile != "" {
		current := new(reloadableBucket)
		current.Store(bucket)
		settings.Add("backup.s3.ca_file", func() error {
			bucket, err := s3.Open(c.S3.ClientConfig())
			if err == nil {
				current.Store(bucket)
			}
			return err
		})
		destination = current
	}
	return scheduler.New(scheduler.Config{
		Destination: destination, Schedule: c.Schedule(), Keep: c.Keep, KeepFor: c.KeepFor, Version: about.Build(),
		Logger: log, Metrics: metrics,
		Check: func(r io.Reader, store *fsm.Store) error {
			trust, err := cluster.TrustOf(store)
			if err != nil {
				return err
			}
			_, err = audit.VerifyBackup(r, trust)
			return err
		},
	})
}

// reloadableBucket is a backup destination whose S3 bucket can be replaced at run time. Transfers
// that are in progress continue with the old bucket.
type reloadableBucket struct{ atomic.Pointer[s3.Bucket] }

func (b *reloadableBucket) Create(ctx context.Context, name string) (backup.File, error) {
	return b.Load().Create(ctx, name)
}

func (b *reloadableBucket) Open(ctx context.Context, name string) (io.ReadCloser, error) {
	return b.Load().Open(ctx, name)
}

func (b *reloadableBucket) List(ctx context.Context) ([]backup.Entry, error) {
	return b.Load().List(ctx)
}

func (b *reloadableBucket) Remove(ctx context.Context, name string) error {
	return b.Load().Remove(ctx, name)
}

func (b *reloadableBucket) String() string { return b.Load().String() }

// backupAdapter lets the API server use the backup scheduler to create backups of this node.
type backupAdapter struct {
	*scheduler.Scheduler
	node *cluster.Node
}

func (b backupAdapter) Create(ctx context.Context) (fsm.Backup, error) {
	return b.Scheduler.Create(ctx, b.node)
}
