package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/crypto/shares"
)

// The command catches SIGINT and SIGTERM, so it must stop waiting for a share by itself.
func TestRestoreStopsWaitingForShares(t *testing.T) {
	_, deal, _, err := shares.Split([16]byte{1}, shares.KeyHolderSet, 2, 3)
	if err != nil {
		t.Fatal(err)
	}
	encoded, err := deal.MarshalBinary()
	pipe := filepath.Join(t.TempDir(), "share")
	if err := errors.Join(err, syscall.Mkfifo(pipe, 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		_, _, err := (&restoreCmd{ShareFile: []string{pipe}}).collectShares(ctx, backup.Header{Deal: encoded})
		done <- err
	}()
	w, err := os.OpenFile(pipe, os.O_WRONLY, 0) // returns once the command has opened the pipe
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	cancel()
	select {
	case err := <-done:
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("got %v, want a cancellation", err)
		}
	case <-time.After(time.Minute):
		t.Fatal("the command still waits for a share")
	}
}
