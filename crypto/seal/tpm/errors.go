package tpm

import (
	"errors"
	"fmt"
	"slices"

	"github.com/google/go-tpm/tpm2"

	"github.com/hizo/hizo/crypto/seal"
)

const rejoinAdvice = `remove the node from the cluster and join it again (docs/operate/tpm.md, "Starting over")`

var (
	// ErrOtherTPM means that the TPM lacks the keys or the NV index that the state file names.
	ErrOtherTPM = errors.New("this TPM does not have the node's keys: it is another machine's TPM, or it was cleared; " +
		"start the node on its own TPM, or " + rejoinAdvice)
	// ErrOldFile means that the state file is stale: keys were created or destroyed after this copy
	// was written.
	ErrOldFile = errors.New("the state file is older than the TPM's memory, or the other way round; put the newest one back, or " + rejoinAdvice)
	// ErrFile means that the state file can't be parsed.
	ErrFile = errors.New("the state file is damaged or from a newer version of Hizo; put the right file or version back, or " + rejoinAdvice)
	// ErrLockout means that the TPM's dictionary attack protection is blocking the use of the
	// storage key, the parent of the seal's keys. A lockout is possible if another program created
	// the storage key.
	ErrLockout = errors.New("the TPM is in lockout after wrong passwords or power losses; " +
		"wait until that ends, or run `tpm2_dictionarylockout --clear-lockout`")
	// ErrOwner means that the password of the owner hierarchy is missing or wrong.
	ErrOwner = errors.New("the TPM requires its owner password to create or remove keys; " +
		"put it into a file of mode 0600, and name that file in seal.tpm.owner_password_file")
	// ErrFull means that the TPM has no room for the keys.
	ErrFull = errors.New("the TPM has no room for two keys and 32 bytes; " +
		"list its keys with `tpm2_getcap handles-persistent`, and remove unused ones with `tpm2_evictcontrol`")
	// ErrAccess means that this process lacks permission to open the device.
	ErrAccess = errors.New("this user is not allowed to open the TPM; install the package tpm-udev and add the user to the group tss, " +
		"or under systemd install the drop-in tpm.conf (docs/operate/tpm.md)")
)

func isAny(err error, codes ...tpm2.TPMRC) bool {
	return slices.ContainsFunc(codes, func(code tpm2.TPMRC) bool { return errors.Is(err, code) })
}

// explainError wraps a TPM error in an error that explains its cause. It handles only the response
// codes that have the same meaning for every command (TPM 2.0 Library, Part 2, section 6.6).
func explainError(err error) error {
	var meaning error
	switch {
	case isAny(err, tpm2.TPMRCLockout):
		meaning = ErrLockout
	case isAny(err, tpm2.TPMRCNVSpace):
		meaning = ErrFull
	case isAny(err, tpm2.TPMRCInitialize, tpm2.TPMRCFailure):
		meaning = seal.ErrDevice
	case isAny(err, tpm2.TPMRCRetry, tpm2.TPMRCYielded, tpm2.TPMRCTesting, tpm2.TPMRCNVRate,
		tpm2.TPMRCObjectMemory, tpm2.TPMRCSessionMemory, tpm2.TPMRCSessionHandles):
		meaning = seal.ErrBusy
	default:
		return err
	}
	return fmt.Errorf("%w (%w)", meaning, err)
}

// asUnsupported returns a *seal.UnsupportedError if err means that the TPM does not support a
// command or an algorithm. Otherwise it returns err.
func asUnsupported(what string, err error) error {
	if isAny(err, tpm2.TPMRCCommandCode, tpm2.TPMRCCurve, tpm2.TPMRCScheme, tpm2.TPMRCHash, tpm2.TPMRCSymmetric) {
		return &seal.UnsupportedError{Lacks: what, Err: err}
	}
	return err
}

// explainOwnerError returns ErrOwner if err means that the TPM rejected the owner password.
// Otherwise it returns err.
func explainOwnerError(err error) error {
	if isAny(err, tpm2.TPMRCBadAuth) {
		return ErrOwner
	}
	return err
}
