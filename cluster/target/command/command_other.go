//go:build !linux

package command

// closeOnExec does nothing here. Go opens every file so that it closes; files that C libraries open cannot be found.
func closeOnExec() error { return nil }
