package replica

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestFewInodesCountAsLittleSpace(t *testing.T) {
	for _, c := range []struct{ inodes, free, want uint64 }{
		{0, 0, 1 << 40}, {1 << 20, 5000, 1 << 40}, {1 << 20, 10, 10 << 20}, {1 << 20, 0, 0},
	} {
		if got := freeBytes(&unix.Statfs_t{Bavail: 1 << 28, Frsize: 4096, Files: c.inodes, Ffree: c.free}); got != c.want {
			t.Errorf("%d of %d inodes are free: %d bytes, want %d", c.free, c.inodes, got, c.want)
		}
	}
}
