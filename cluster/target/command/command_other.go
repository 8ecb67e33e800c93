//go:build !linux

package command

// closeOnExec does nothing on this platform. Go opens every file with close-on-exec, and there is
// no way to find the files that C libraries open.
func closeOnExec() error { return nil }
