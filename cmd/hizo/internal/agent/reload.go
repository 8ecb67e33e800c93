package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// reloads tracks the reloads that run in the background, one at a time. A reload tells the program
// that reads a file that the file has changed.
type reloads struct {
	running *file       // nil if no reload is running
	values  *values.Set // digests of the values that the file had when the reload began
	result  chan error  // receives the outcome of the running reload
}

// wait waits until no reload is running.
func (r *reloads) wait() {
	if r.running != nil {
		<-r.result
	}
}

// startReload starts the reload for the first file that needs one. It does nothing if a reload is
// already running.
func (a *Agent) startReload(ctx context.Context) {
	i := slices.IndexFunc(a.files, func(f *file) bool { return f.reloadDue })
	if i < 0 || a.reloads.running != nil {
		return
	}
	f, result := a.files[i], make(chan error, 1)
	f.reloadDue, a.reloads = false, reloads{f, f.written, result}
	go func() { result <- f.Reload.run(ctx, f.environ) }()
}

// finishReload records the outcome of the running reload, and returns an error if it must be
// retried.
func (a *Agent) finishReload(err error) error {
	f, inUse := a.reloads.running, a.reloads.values
	a.reloads = reloads{}
	if f.removed {
		return nil
	}
	if f.reloadFailed = err != nil; err != nil {
		f.reloadDue = f.written != inUse // an update during the reload counts as the next one
		return &fileError{f.Path, fmt.Errorf("reload: %w", err)}
	}
	if !f.reloadDue {
		inUse = f.written // the content is the same, but the versions may be newer
	}
	a.recordUse("file "+f.Path, inUse.Versions())
	return nil
}
