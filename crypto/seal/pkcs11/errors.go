package pkcs11

import (
	"errors"
	"fmt"
	"slices"

	p11 "github.com/miekg/pkcs11"

	"github.com/hizo/hizo/crypto/seal"
)

var (
	// ErrConfig means that a Config is incomplete, or names a module that can't be loaded.
	ErrConfig = errors.New("PKCS#11 configuration")
	// ErrFull means that the token has no memory left.
	ErrFull = errors.New("the token is full; delete unused objects with its vendor's tools")
)

// These constants name the capabilities that a node needs from an HSM token. They appear in
// seal.UnsupportedError.
const (
	needP256    = "P-256 keys"
	needECDSA   = "ECDSA signatures"
	needHMAC    = "HMAC-SHA-256"
	needGCM     = "AES-GCM with an IV from the caller"
	needSearch  = "a search for keys by label"
	needDestroy = "a way to destroy keys"
)

// ckrAEADDecryptFailed is CKR_AEAD_DECRYPT_FAILED of PKCS#11 3.0, which miekg/pkcs11 (2.40) lacks.
const ckrAEADDecryptFailed = 0x42

// classify maps a PKCS#11 module's error to an error of package seal. The `need` argument names the
// capability that the failed call used. Unrecognized errors become ErrDevice, which triggers a
// reconnect.
func classify(need string, err error) error {
	if err == nil {
		return nil
	}
	class := seal.ErrDevice
	switch code, _ := errors.AsType[p11.Error](err); code {
	case p11.CKR_ENCRYPTED_DATA_INVALID, p11.CKR_ENCRYPTED_DATA_LEN_RANGE, ckrAEADDecryptFailed:
		class = seal.ErrAuth
	case p11.CKR_SESSION_COUNT:
		class = seal.ErrBusy
	case p11.CKR_DEVICE_MEMORY:
		class = ErrFull
	case p11.CKR_TOKEN_WRITE_PROTECTED, p11.CKR_SESSION_READ_ONLY:
		return &seal.UnsupportedError{Lacks: "write access", Err: err}
	case p11.CKR_FUNCTION_NOT_SUPPORTED, p11.CKR_MECHANISM_INVALID, p11.CKR_MECHANISM_PARAM_INVALID,
		p11.CKR_ARGUMENTS_BAD,
		p11.CKR_TEMPLATE_INCOMPLETE, p11.CKR_TEMPLATE_INCONSISTENT, p11.CKR_ATTRIBUTE_TYPE_INVALID,
		p11.CKR_ATTRIBUTE_VALUE_INVALID,
		p11.CKR_ATTRIBUTE_READ_ONLY, p11.CKR_CURVE_NOT_SUPPORTED, p11.CKR_DOMAIN_PARAMS_INVALID, p11.CKR_KEY_SIZE_RANGE,
		p11.CKR_KEY_TYPE_INCONSISTENT, p11.CKR_KEY_FUNCTION_NOT_PERMITTED, p11.CKR_ACTION_PROHIBITED,
		p11.CKR_DATA_LEN_RANGE,
		p11.CKR_BUFFER_TOO_SMALL, p11.CKR_USER_TYPE_INVALID, p11.CKR_RANDOM_NO_RNG, p11.CKR_CANT_LOCK:
		return &seal.UnsupportedError{Lacks: need, Err: err}
	}
	return fmt.Errorf("%w (%w)", class, err)
}

// tokenError returns the original PKCS#11 error from an error that the `classify` function wrapped.
func tokenError(err error) error {
	if code, ok := errors.AsType[p11.Error](err); ok {
		return code
	}
	if e, ok := errors.AsType[*seal.UnsupportedError](err); ok {
		return e.Err
	}
	return err
}

func unsupported(err error) bool {
	_, ok := errors.AsType[*seal.UnsupportedError](err)
	return ok
}

func hasCode(err error, codes ...p11.Error) bool {
	code, ok := errors.AsType[p11.Error](err)
	return ok && slices.Contains(codes, code)
}

// isSessionLost reports whether err means that the token was removed, or that the session was
// closed or logged out.
func isSessionLost(err error) bool {
	return hasCode(err, p11.CKR_DEVICE_REMOVED, p11.CKR_TOKEN_NOT_PRESENT, p11.CKR_SESSION_CLOSED,
		p11.CKR_SESSION_HANDLE_INVALID, p11.CKR_USER_NOT_LOGGED_IN)
}

// isAmbiguousCode reports whether err has a code that can mean either a wrong authentication tag or
// an internal failure of the token.
func isAmbiguousCode(err error) bool {
	return hasCode(err, p11.CKR_GENERAL_ERROR, p11.CKR_FUNCTION_FAILED, p11.CKR_DATA_INVALID)
}
