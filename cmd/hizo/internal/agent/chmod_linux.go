package agent

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// chmodMade sets the mode of a socket or directory that was just made. A job that can write to its directory may have put a link to the
// agent's login there since, so links are not followed.
func chmodMade(path string, mode os.FileMode) error {
	f, err := os.OpenFile(path, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil || st.Mode()&(fs.ModeSocket|fs.ModeDir) == 0 {
		return fmt.Errorf("%s was replaced: use a directory to which only the agent can write", path)
	}
	err = os.Chmod(fmt.Sprint("/proc/self/fd/", f.Fd()), mode)
	if errors.Is(err, fs.ErrNotExist) { // without /proc; this needs Linux 6.6
		err = unix.Fchmodat(int(f.Fd()), "", uint32(mode), unix.AT_EMPTY_PATH)
	}
	return err
}
