package agent

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// chmodNoFollow sets the mode of a newly created socket or directory without following symbolic
// links. A job that can write to the parent directory could replace the path with a link to the
// agent's credential file. Following that link would make the credential file readable.
func chmodNoFollow(path string, mode os.FileMode) error {
	f, err := os.OpenFile(path, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil || st.Mode()&(fs.ModeSocket|fs.ModeDir) == 0 {
		return fmt.Errorf("%s was replaced: use a directory to which only the agent can write", path)
	}
	err = os.Chmod(fmt.Sprint("/proc/self/fd/", f.Fd()), mode)
	// /proc is not mounted, so use a fallback that needs Linux 6.6 or later
	if errors.Is(err, fs.ErrNotExist) {
		err = unix.Fchmodat(int(f.Fd()), "", uint32(mode), unix.AT_EMPTY_PATH)
	}
	return err
}
