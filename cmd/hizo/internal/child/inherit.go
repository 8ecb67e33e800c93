//go:build unix

package child

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// inherited holds the descriptors above 2 that this process was started with. They are those
// without close-on-exec, because Go sets that flag on all that it opens.
var inherited = sync.OnceValue(func() (fds []int) {
	for _, fd := range openDescriptors() {
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); fd > 2 && err == nil && flags&unix.FD_CLOEXEC == 0 {
			unix.CloseOnExec(fd)
			fds = append(fds, fd)
		}
	}
	return fds
})

// ReserveDescriptors keeps the descriptors that this process inherited for the Command. Other
// processes that it starts from now on do not get them.
func ReserveDescriptors() { inherited() }

// CloseInherited closes the descriptors above `last` that this process inherited. A helper process
// calls it, so that closing one of them in the command has its usual effect.
func CloseInherited(last int) {
	for _, fd := range inherited() {
		if fd > last {
			_ = unix.Close(fd)
		}
	}
}

// openDescriptors returns the descriptors that may be open. If the system does not list them, it
// returns the first 1024.
func openDescriptors() (fds []int) {
	entries, err := os.ReadDir("/dev/fd")
	for _, e := range entries {
		if fd, err := strconv.Atoi(e.Name()); err == nil {
			fds = append(fds, fd)
		}
	}
	if err != nil {
		for fd := range 1024 {
			fds = append(fds, fd)
		}
	}
	return fds
}

// descriptors returns the descriptors that the command gets besides its standard streams. Each keeps
// its number.
func (c Command) descriptors() []int {
	fds := slices.Clone(inherited())
	for _, f := range c.Files {
		fds = append(fds, int(f.Fd()))
	}
	return fds
}

// releaseInherited gives up this process's copies of inherited sockets and write ends of pipes, so
// that their peers notice when the child closes them. The numbers stay in use, for /dev/null.
func releaseInherited() {
	null, err := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(null)
	syscall.ForkLock.RLock() // no process may start between Dup2 and CloseOnExec
	defer syscall.ForkLock.RUnlock()
	for _, fd := range inherited() {
		var stat unix.Stat_t
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		if err != nil || unix.Fstat(fd, &stat) != nil {
			continue
		}
		kind := stat.Mode & unix.S_IFMT
		if (kind == unix.S_IFSOCK || kind == unix.S_IFIFO && flags&unix.O_ACCMODE == unix.O_WRONLY) &&
			unix.Dup2(null, fd) == nil {
			unix.CloseOnExec(fd)
		}
	}
}

// start starts the command with the given standard streams, and returns its process ID.
func (c Command) start(streams []*os.File, attr *syscall.SysProcAttr) (pid int, err error) {
	const closed = ^uintptr(0)
	var files []uintptr
	for _, f := range streams {
		files = append(files, f.Fd())
	}
	// List the inherited descriptors too. ForkExec closes the gaps in the list, and uses the numbers
	// after its end for temporary copies.
	for _, fd := range c.descriptors() {
		for len(files) <= fd {
			files = append(files, closed)
		}
		files[fd] = uintptr(fd)
	}
	path, argv := c.Path, c.Argv
	var shared []string
	for _, f := range c.Files {
		shared = append(shared, fmt.Sprint("/proc/self/fd/", f.Fd()))
	}
	if shared != nil || slices.ContainsFunc(c.Env, func(entry string) bool { return namesProcess(entry, os.Getpid()) }) {
		argv = append([]string{launcherName, strconv.Itoa(os.Getpid()), strings.Join(shared, " "), path}, argv...)
		// On Linux, use a path that still works after an upgrade has replaced the program.
		if path = "/proc/self/exe"; runtime.GOOS != "linux" {
			if path, err = os.Executable(); err != nil {
				return 0, err
			}
		}
	}
	defer runtime.KeepAlive(streams)
	defer runtime.KeepAlive(c.Files)
	return syscall.ForkExec(path, argv, &syscall.ProcAttr{Env: c.Env, Files: files, Sys: attr})
}

// namesProcess reports whether an environment entry addresses systemd's sockets or watchdog to the
// given process. See sd_listen_fds(3) and sd_watchdog_enabled(3).
func namesProcess(entry string, pid int) bool {
	key, value, _ := strings.Cut(entry, "=")
	return (key == "LISTEN_PID" || key == "WATCHDOG_PID") && value == strconv.Itoa(pid)
}

// launcherName is the argv[0] under which this program acts as a launcher. A child's process ID is
// not known before it starts, so the launcher writes its own ID into the environment, and then
// replaces itself with the command. Its arguments are the parent's ID, the paths of Command.Files,
// and the command's path and argv.
const launcherName = "hizo-launcher"

func init() {
	if len(os.Args) < 5 || os.Args[0] != launcherName {
		return
	}
	parent, _ := strconv.Atoi(os.Args[1])
	shared := strings.Fields(os.Args[2])
	self, selfErr := os.Readlink("/proc/self") // unlike os.Getpid, valid in the PID namespace of /proc
	var env []string
	for _, entry := range os.Environ() {
		switch key, value, _ := strings.Cut(entry, "="); {
		case selfErr == nil && slices.Contains(shared, value):
			env = append(env, key+"="+strings.Replace(value, "self", self, 1))
		case namesProcess(entry, parent):
			env = append(env, key+"="+strconv.Itoa(os.Getpid()))
		case key != "LISTEN_PIDFDID": // this optional variable identifies the parent too
			env = append(env, entry)
		}
	}
	err := syscall.Exec(os.Args[3], os.Args[4:], env)
	fmt.Fprintf(os.Stderr, "hizo: cannot run %q: %v: check the command\n", os.Args[4], err)
	if errors.Is(err, fs.ErrNotExist) { // use the exit codes of shells
		os.Exit(127)
	}
	os.Exit(126)
}
