package db

import (
	"context"
	"fmt"
	"log/slog"
)

// pebbleLogger logs Pebble's errors, which an operator can act on. It discards Infof messages,
// which only describe Pebble's files.
type pebbleLogger struct {
	log  *slog.Logger
	halt func(error)
}

func (pebbleLogger) Infof(string, ...any) {}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.log.Error("state store: " + fmt.Sprintf(format, args...))
}

// Fatalf halts the node and never returns. Pebble calls it when its in-memory state no longer
// matches the disk.
func (l pebbleLogger) Fatalf(format string, args ...any) {
	err := fmt.Errorf("state store: "+format, args...)
	l.halt(err)
	panic(err)
}

func (pebbleLogger) Eventf(context.Context, string, ...any) {}
func (pebbleLogger) IsTracingEnabled(context.Context) bool  { return false }
