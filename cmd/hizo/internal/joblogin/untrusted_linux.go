package joblogin

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// readableBy returns the resolved path of a credential file if the given user might be able to read
// the file, and "" otherwise. The user's groups are not known yet, so any group-readable file is
// treated as readable. That also covers ACLs, because the group permission bits reflect the access
// that they grant.
func readableBy(uid int, path string) string {
	if path == "-" {
		path = "/proc/self/fd/0"
	}
	var st unix.Stat_t
	var fs unix.Statfs_t
	if unix.Stat(path, &st) != nil || unix.Statfs(path, &fs) != nil {
		return path // assume that the file is readable: it may still be created before the login
	}
	if fs.Type == unix.PIPEFS_MAGIC || fs.Type == unix.SOCKFS_MAGIC || st.Mode&unix.S_IFMT == unix.S_IFCHR {
		// Data from an anonymous pipe, a socket or a device can be read only once, so the job
		// cannot read it again. A named pipe is not safe, because its writer may send the data
		// again.
		return ""
	}
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}
	if uid == 0 || uid == os.Geteuid() {
		return path
	}
	closed := func(bits uint32) bool { return int(st.Uid) != uid && st.Mode&bits == 0 }
	if closed(0o044) {
		return ""
	}
	if st.Nlink > 1 || strings.HasPrefix(path, "/proc/") {
		return path // the file may have another path, so its parent directories do not protect it
	}
	for dir := filepath.Dir(path); dir != "/" && dir != "."; dir = filepath.Dir(dir) {
		if unix.Stat(dir, &st) == nil && closed(0o011) {
			return ""
		}
	}
	return path
}

// findInOpenFiles returns a descriptor of a regular file that has the text in its first MiB. A job
// can read an inherited descriptor even if it cannot open the file.
func findInOpenFiles(text string) (fd int, found bool) {
	entries, _ := os.ReadDir("/proc/self/fd") // a process can always list its own descriptors
	start := make([]byte, 1<<20)
	defer clear(start)
	for _, entry := range entries {
		var st unix.Stat_t
		fd, err := strconv.Atoi(entry.Name())
		if err != nil || unix.Fstat(fd, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
			continue
		}
		if n, err := unix.Pread(fd, start, 0); err == nil && bytes.Contains(start[:n], []byte(text)) {
			return fd, true
		}
	}
	return 0, false
}

// memoryExposure returns an error if a job running as uid could read this process's memory despite
// HardenProcess.
func memoryExposure(uid int) error {
	own := uid == os.Geteuid()
	if uid == 0 || own && os.Getuid() == 0 {
		return errors.New("the job runs as root, who can read the memory of hizo")
	}
	if !own {
		return nil
	}
	var caps [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &caps[0])
	if err != nil || caps[0].Permitted&^(1<<unix.CAP_NET_BIND_SERVICE|1<<unix.CAP_IPC_LOCK) != 0 ||
		caps[1].Permitted&^(1<<(unix.CAP_WAKE_ALARM-32)) != 0 {
		return errors.New("the job would inherit capabilities, with which it may read the memory of hizo")
	}
	if dumpable, err := unix.PrctlRetInt(unix.PR_GET_DUMPABLE, 0, 0, 0, 0); err != nil || dumpable != 0 {
		return errors.New("the kernel does not close the memory of hizo to the job")
	}
	return nil
}
