package workload

import (
	"context"
	"encoding/hex"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/chaos/testbed"
)

// backupTimeout is the timeout of one backup. `hizo status` reports a backup that timed out as
// failed.
const backupTimeout = time.Minute

// backups creates backups in a loop. In each history event, Key is the backup's name and Value is
// its digest.
func (w *Workload) backups(ctx context.Context) {
	c := w.admin()
	defer c.Close()
	for ctx.Err() == nil {
		e := w.Record.Begin(history.Event{Client: "backup", Kind: history.Backup})
		call, cancel := context.WithTimeout(ctx, backupTimeout)
		r, err := c.Backups().CreateBackup(call, &hizov1.CreateBackupRequest{})
		cancel()
		e = outcome(e, err)
		e.Key, e.Value = r.GetName(), hex.EncodeToString(r.GetSha256())
		w.Record.End(e)
		testbed.Sleep(ctx, 500*time.Millisecond) // limit the load, because each backup copies the whole database
	}
}
