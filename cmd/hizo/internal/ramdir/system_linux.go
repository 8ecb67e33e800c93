package ramdir

import "golang.org/x/sys/unix"

// executable returns a path to this program that works even if its file was replaced after startup.
func executable() string { return "/proc/self/exe" }

func inMemory(dir string) bool {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return false
	}
	return st.Type == unix.TMPFS_MAGIC || st.Type == unix.RAMFS_MAGIC
}
