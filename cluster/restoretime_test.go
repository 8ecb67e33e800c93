package cluster_test

import (
	"errors"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/recovery"
)

// At a restore, the machine's clock may be up to two days ahead of the backup or the checkpoint,
// whichever is newer. If it is further ahead, the operator has to confirm the time from another
// clock.
func TestCheckRestoreTime(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	backup := time.Date(2026, 11, 24, 3, 0, 0, 0, time.UTC)
	for name, test := range map[string]struct {
		clock    time.Duration // this machine's clock, relative to the backup's time
		outside  time.Duration // time of the external checkpoint, relative to the backup's; 0 for no checkpoint
		said     time.Duration // time confirmed by the operator, relative to the backup's; 0 for none
		rejected bool
		begins   time.Duration
	}{
		"an hour old":                          {clock: time.Hour, begins: time.Hour},
		"two days old":                         {clock: 2 * day, begins: 2 * day},
		"a second of the future":               {clock: -time.Second},
		"an hour of the future":                {clock: -time.Hour, rejected: true},
		"days of the future":                   {clock: -5 * day, rejected: true},
		"days of the future, and it is so":     {clock: -5 * day, said: -5*day - time.Minute},
		"three days old":                       {clock: 3 * day, rejected: true},
		"three days old, and it is so":         {clock: 3 * day, said: 3*day + time.Minute, begins: 3 * day},
		"three days old, by this clock only":   {clock: 3 * day, said: day, rejected: true},
		"fine, but somebody says otherwise":    {clock: time.Hour, said: 2 * time.Hour, rejected: true},
		"old, with a checkpoint of yesterday":  {clock: 30 * day, outside: 29 * day, begins: 30 * day},
		"old, with a checkpoint as old":        {clock: 30 * day, outside: time.Hour, rejected: true},
		"before the checkpoint":                {clock: day, outside: 2 * day, rejected: true},
		"a checkpoint from before the backup":  {clock: 3 * day, outside: -40 * day, rejected: true},
		"years ahead, and nobody knows better": {clock: 4000 * day, rejected: true},
	} {
		clock := backup.Add(test.clock)
		var head *recovery.Head
		if test.outside != 0 {
			head = &recovery.Head{Time: backup.Add(test.outside).UnixMilli()}
		}
		var said time.Time
		if test.said != 0 {
			said = backup.Add(test.said)
		}
		got, err := recovery.CheckRestoreTime(clock, backup.UnixMilli(), head, said)
		if errors.Is(err, recovery.ErrRestoreTime) != test.rejected || err != nil && !test.rejected {
			t.Errorf("%s: %v", name, err)
		}
		if err == nil && !got.Begins.Equal(backup.Add(test.begins)) {
			t.Errorf("%s: it goes on at %s", name, got.Begins)
		}
		if got.Age != test.clock {
			t.Errorf("%s: %s old", name, got.Age)
		}
	}
}
