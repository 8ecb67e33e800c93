package launch

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// HardenProcess disables core dumps of this process and prevents the same user's debuggers from
// attaching to it. Child processes are not affected, because exec resets the setting.
func HardenProcess() { _ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) } // best effort

// MemoryFile creates an anonymous, read-only file in memory. The file is freed when its last
// descriptor is closed.
func MemoryFile(label string, content []byte, mode os.FileMode) (*os.File, error) {
	fd, err := unix.MemfdCreate("hizo-"+label, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, fmt.Errorf("create a file in memory: %w", err)
	}
	f := os.NewFile(uintptr(fd), label)
	if _, err := f.Write(content); err != nil {
		return nil, errors.Join(fmt.Errorf("fill a file in memory: %w", err), f.Close())
	}
	if err := f.Chmod(mode); err != nil { // the initial mode is 0777, which ssh and libpq reject
		return nil, errors.Join(fmt.Errorf("set the mode of a file in memory: %w", err), f.Close())
	}
	const seals = unix.F_SEAL_SEAL | unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_WRITE
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, seals); err != nil {
		return nil, errors.Join(fmt.Errorf("seal a file in memory: %w", err), f.Close())
	}
	return f, nil
}

// DescriptorPath returns the path at which a child process can open f. The child must inherit f
// under the same descriptor number.
func DescriptorPath(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }
