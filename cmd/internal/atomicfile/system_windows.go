package atomicfile

import (
	"errors"
	"fmt"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

// Create opens a new file for reading and writing. It fails if the path exists. If `mode` has no
// permission bits for group and others, the file's ACL allows only this user and the system
// account. Otherwise the file inherits the ACL of its directory.
func Create(path string, mode os.FileMode) (*os.File, error) {
	if mode&0o077 != 0 {
		return os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, mode)
	}
	name, attributes, err := private(path, "")
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	h, err := windows.CreateFile(name, windows.GENERIC_READ|windows.GENERIC_WRITE,
		windows.FILE_SHARE_READ|windows.FILE_SHARE_WRITE,
		attributes, windows.CREATE_NEW, windows.FILE_ATTRIBUTE_NORMAL|windows.FILE_FLAG_OPEN_REPARSE_POINT, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(h), path), nil
}

// Mkdir creates a directory that only this user and the system account can access. It fails if the
// path exists.
func Mkdir(path string) error {
	name, attributes, err := private(path, "OICI") // OICI: files and subdirectories inherit the ACL entries
	if err == nil {
		err = windows.CreateDirectory(name, attributes)
	}
	if err != nil {
		return &os.PathError{Op: "mkdir", Path: path, Err: err}
	}
	return nil
}

// The private function returns the path as UTF-16, and security attributes that allow only this
// user and the system account. The `flags` argument holds the inheritance flags of the ACL entries.
// In the SDDL string below, P blocks inherited entries, FA is full access, and SY is the system
// account.
func private(path, flags string) (*uint16, *windows.SecurityAttributes, error) {
	user, err := windows.GetCurrentProcessToken().GetTokenUser()
	if err != nil {
		return nil, nil, err
	}
	descriptor, err := windows.SecurityDescriptorFromString(fmt.Sprintf("D:P(A;%[1]s;FA;;;%[2]s)(A;%[1]s;FA;;;SY)",
		flags, user.User.Sid))
	if err != nil {
		return nil, nil, err
	}
	name, err := windows.UTF16PtrFromString(path)
	return name, &windows.SecurityAttributes{
		Length: uint32(unsafe.Sizeof(windows.SecurityAttributes{})), SecurityDescriptor: descriptor,
	}, err
}

// CopyAccess gives f the ACL of another file. If that fails, f keeps its own ACL.
func CopyAccess(f *os.File, from string) {
	descriptor, err := windows.GetNamedSecurityInfo(from, windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION)
	if err != nil || descriptor == nil {
		return
	}
	list, _, err := descriptor.DACL()
	if err != nil {
		return
	}
	var inheritance windows.SECURITY_INFORMATION = windows.PROTECTED_DACL_SECURITY_INFORMATION
	if control, _, err := descriptor.Control(); err == nil && control&windows.SE_DACL_PROTECTED == 0 {
		inheritance = windows.UNPROTECTED_DACL_SECURITY_INFORMATION
	}
	_ = windows.SetNamedSecurityInfo(f.Name(), windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION|inheritance,
		nil, nil, list, nil)
}

// renameFor is how long a rename is retried. Windows does not replace a file that another program,
// such as a virus scanner, has open.
const renameFor = 2 * time.Second

func rename(from, to string) error {
	for deadline := time.Now().Add(renameFor); ; time.Sleep(20 * time.Millisecond) {
		err := os.Rename(from, to)
		busy := errors.Is(err, windows.ERROR_ACCESS_DENIED) || errors.Is(err, windows.ERROR_SHARING_VIOLATION)
		if !busy || time.Now().After(deadline) {
			return err
		}
	}
}
