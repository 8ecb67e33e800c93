//go:build !linux

package daemon

func allowBackgroundWrites() (undo func()) { return func() {} }
