package rotate

import "github.com/hizo/hizo/cluster"

// SetHook sets a function that is called between any two steps of a rotation.
func (e *Engine) SetHook(hook func(at string)) { e.hook = hook }

// SetDiskFull replaces the check for full disks.
func (e *Engine) SetDiskFull(full func() bool) {
	e.diskFull = func(*cluster.Node) bool { return full() }
}

// SetMaxBytes overrides the limit on the total size of a delegated vault's secrets. The engine then
// uses n bytes, regardless of the vault's quota.
func (e *Engine) SetMaxBytes(n int64) { e.maxBytes = func(uint32) int64 { return n } }
