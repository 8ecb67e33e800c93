package agent

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"syscall"

	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// file is a file that the agent keeps up to date. One goroutine owns it.
type file struct {
	FileConfig
	environ []string    // environment of the reload command
	written *values.Set // digests of the values in the file; empty after its removal, nil at startup
	failure error       // why the last update failed, or nil

	reloadDue    bool // whether the file has changed since its last reload began
	reloadFailed bool // whether the last reload failed; the next update makes it due again
	removed      bool
	unresolved   bool // whether the content contains a secret reference that was not replaced by its value
}

// update renders and writes the file. It sets f.reloadDue if the program that reads the file must
// be told to reload it. If the template needs a value that is missing from set, update removes the
// file and requests no reload.
func (f *file) update(set *values.Set) (changed bool, err error) {
	content, err := f.template.Render(set)
	if err != nil && f.lacksValue(set) {
		if err := os.Remove(f.Path); err != nil && !errors.Is(err, os.ErrNotExist) {
			return false, err
		}
		f.written, f.removed, f.reloadDue, f.reloadFailed = &values.Set{}, true, false, false
		if set.Denied != nil {
			return false, nil
		}
	}
	if err != nil {
		return false, err
	}
	defer clear(content)
	f.unresolved = values.Resolved(f.Path, content) != nil
	changed, err = f.replace(content)
	if err != nil {
		return false, err
	}
	f.reloadDue = f.Reload != nil && (f.reloadDue || changed || f.reloadFailed)
	f.written, f.removed, f.reloadFailed = f.usedValues(set), false, false
	return changed, nil
}

// usedValues returns the digests of the values that the template uses.
func (f *file) usedValues(set *values.Set) *values.Set { return set.Only(f.template.Uses).Digests() }

// lacksValue reports whether the template names a value that is not in the set.
func (f *file) lacksValue(set *values.Set) bool {
	return slices.ContainsFunc(slices.Concat(f.template.References, f.template.Variables), func(name string) bool {
		return !set.Has(name)
	})
}

// replaceFile writes a file atomically. Tests change it to simulate a full disk.
var replaceFile = atomicfile.Replace

// isDiskFull reports whether a write has failed for lack of space or quota.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// replace writes the file atomically. It does nothing if the file already has the right content,
// mode and owner.
func (f *file) replace(content []byte) (changed bool, err error) {
	if f.isUpToDate(content) {
		return false, nil
	}
	err = replaceFile(f.Path, func(tmp *os.File) error {
		if f.uid >= 0 || f.gid >= 0 {
			if err := tmp.Chown(f.uid, f.gid); err != nil {
				return err
			}
		}
		_, err := tmp.Write(content)
		return errors.Join(err, tmp.Chmod(f.mode))
	})
	if errors.Is(err, syscall.EBUSY) {
		err = errors.New("a single mounted file can't be replaced: mount its directory instead, also in the containers that read it")
	}
	return err == nil, err
}

// isUpToDate reports whether the file has this content, mode and owner already.
func (f *file) isUpToDate(content []byte) bool {
	st, err := os.Lstat(f.Path)
	if err != nil || st.Mode() != f.mode || st.Size() != int64(len(content)) { // Mode includes the file type, so only a regular file matches
		return false
	}
	if sys, ok := st.Sys().(*syscall.Stat_t); ok &&
		(f.uid >= 0 && int(sys.Uid) != f.uid || f.gid >= 0 && int(sys.Gid) != f.gid) {
		return false
	}
	old, err := os.ReadFile(f.Path)
	defer clear(old)
	return err == nil && bytes.Equal(old, content)
}
