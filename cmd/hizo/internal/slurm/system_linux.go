package slurm

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// onlyRootWrites returns an error if a user other than root can modify or replace the file at an
// absolute path.
func onlyRootWrites(path string) error {
	if err := onlyRootReplaces(path); err != nil {
		return err
	}
	return belongsToRoot(path, 0)
}

// onlyRootReplaces returns an error if a user other than root can replace path. It checks the
// parent directories from the top down. Sticky directories are safe, because other users cannot
// replace root's files in them.
func onlyRootReplaces(path string) error {
	parent := filepath.Dir(path)
	if parent == path {
		return nil
	}
	if err := onlyRootReplaces(parent); err != nil {
		return err
	}
	return belongsToRoot(parent, fs.ModeSticky)
}

// belongsToRoot checks that root owns a file and that no other user can write to it. As an
// exception, other users may have write access if the file's mode includes allowedBit, such as the
// sticky bit.
func belongsToRoot(path string, allowedBit fs.FileMode) error {
	st, err := os.Lstat(path)
	switch {
	case err != nil:
		return err
	case st.Mode()&fs.ModeSymlink != 0:
		return fmt.Errorf("%s is a symbolic link: use the path that it leads to", path)
	case st.Sys().(*syscall.Stat_t).Uid != 0, st.Mode().Perm()&0o022 != 0 && st.Mode()&allowedBit == 0:
		return fmt.Errorf("users other than root can change %s: use a location that only root can write to", path)
	}
	return nil
}

// grantRead lets one user read a root-owned file by setting a POSIX ACL (see acl(5) and
// linux/posix_acl_xattr.h). On a file system without ACLs, it falls back to chown. An ACL is
// preferable, because a user who owns the file could also write to it and fill up /run.
func grantRead(path string, uid uint32) error {
	const version, owner, user, group, mask, others, readable = 2, 0x01, 0x02, 0x04, 0x10, 0x20, 4
	acl, err := binary.Append([]byte{version, 0, 0, 0}, binary.LittleEndian, []struct {
		Tag, Rights uint16
		ID          uint32
	}{{owner, readable, 0}, {user, readable, uid}, {group, 0, 0}, {mask, readable, 0}, {others, 0, 0}})
	if err != nil {
		return err
	}
	if err = unix.Lsetxattr(path, "system.posix_acl_access", acl, 0); errors.Is(err, unix.EOPNOTSUPP) {
		return os.Lchown(path, int(uid), -1)
	}
	return os.NewSyscallError("setxattr", err)
}

// neverRead reports whether a root-owned file has never been read: its access time is still 0, and
// its file system records access times.
func neverRead(path string) bool {
	var file unix.Stat_t
	var system unix.Statfs_t
	return unix.Lstat(path, &file) == nil && file.Uid == 0 && file.Atim.Sec == 0 &&
		unix.Statfs(path, &system) == nil && system.Flags&unix.ST_NOATIME == 0
}

// RunAsUser runs this program as the job's user, without supplementary groups, environment
// variables or open files. The process is killed when ctx is done.
func (j Job) RunAsUser(ctx context.Context, args ...string) error {
	const nogroup = 65534
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env, cmd.Dir = []string{}, "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: &syscall.Credential{Uid: j.UID, Gid: nogroup}}
	return cmd.Run()
}
