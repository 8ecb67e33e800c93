package dev

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hizo/hizo/crypto/testenv"
)

// If a signal arrives before the first node has started, `hizod dev` must not report success to a
// caller that is waiting for the cluster.
func TestDevInterruptedBeforeTheFirstNode(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(interruption{signal: syscall.SIGINT})
	d := &Cmd{Nodes: 3, Dir: filepath.Join(t.TempDir(), "dev"), HSM: "software"}
	out, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	if err := d.run(ctx, newReporter(out)); !isInterruption(err) {
		t.Errorf("interrupted before its first node: %v, want the interruption", err)
	}
}

func TestMain(m *testing.M) {
	testenv.Isolate()
	os.Exit(m.Run())
}
