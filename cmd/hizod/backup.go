package main

import (
	"context"
	"io"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/backup/s3"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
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
func newBackups(c config.Backup, log *slog.Logger, metrics prometheus.Registerer) (*scheduler.Scheduler, error) {
	destination, err := openDestination(c)
	if err != nil || destination == nil {
		return nil, err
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

// backupAdapter lets the API server use the backup scheduler to create backups of this node.
type backupAdapter struct {
	*scheduler.Scheduler
	node *cluster.Node
}

func (b backupAdapter) Create(ctx context.Context) (fsm.Backup, error) {
	return b.Scheduler.Create(ctx, b.node)
}
