package backup_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster/backup"
)

func TestPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		pace := backup.Pace(ctx)
		for step, want := range map[time.Duration]time.Duration{
			100 * time.Microsecond: 30 * time.Millisecond, time.Second: 102 * time.Second,
		} {
			began := time.Now()
			for range 100 {
				time.Sleep(step) // simulates work, in virtual time
				if err := pace(); err != nil {
					t.Fatal(err)
				}
			}
			if took := time.Since(began); took != want {
				t.Errorf("100 steps of %v took %v, want %v", step, took, want)
			}
		}
		cancel()
		if err := pace(); !errors.Is(err, context.Canceled) {
			t.Errorf("after the end: %v", err)
		}
	})
}
