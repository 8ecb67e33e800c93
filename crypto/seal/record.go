package seal

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"fmt"

	"github.com/hizo/hizo/crypto/aad"
)

// A record is a ciphertext returned by Seal.Wrap. Only the seal that created a record can decrypt
// it. The first byte names the algorithm.
//
//	FormatAES(1)  nonce(12) sealed(n) tag(16)    AES-256-GCM in the seal
//	FormatHMAC(1) nonce(32) sealed(n) tag(16)    HMAC-SHA-256 in the seal, AES-256-GCM in software
//
// With FormatHMAC, each record is encrypted under its own derived key, so GCM can safely use a
// fixed IV of 12 zero bytes. The key is:
//
//	record key = HMAC-SHA-256(key of the handle, Tuple(domain, handle, SHA-256(aad), nonce))
//
// Anyone who learns a record key can decrypt that one record, and can forge records with the same
// handle and aad.
const (
	FormatAES  = 1
	FormatHMAC = 2

	NonceSize    = 12 // nonce length of FormatAES, in bytes
	TagSize      = 16
	OverheadAES  = 1 + NonceSize + TagSize
	OverheadHMAC = 1 + hmacNonceSize + TagSize
	// MaxRecord is the maximum length of a record, in bytes.
	MaxRecord = MaxPlaintext + OverheadHMAC

	hmacNonceSize = 32
	hmacDomain    = "hizo/seal/record/v2/hmac-sha256/aes-256-gcm"
)

// MAC computes the HMAC-SHA-256 (RFC 2104) of a message inside the seal device, with one of the
// seal's keys. The message must be shorter than 256 bytes. The result has 32 bytes, and the caller
// must wipe it. Errors come from the Seal.
type MAC func(message []byte) ([]byte, error)

// WrapHMAC encrypts plaintext into a FormatHMAC record, which is OverheadHMAC bytes longer. It
// calls the `mac` function once, and returns any error from that call. It returns ErrTooLarge if
// plaintext exceeds MaxPlaintext, and an *UnsupportedError if the MAC is not 32 bytes long.
func WrapHMAC(mac MAC, h Handle, plaintext, aad []byte) ([]byte, error) {
	if len(plaintext) > MaxPlaintext {
		return nil, ErrTooLarge
	}
	record := make([]byte, 1+hmacNonceSize, OverheadHMAC+len(plaintext))
	record[0] = FormatHMAC
	rand.Read(record[1:])
	gcm, err := recordCipher(mac, h, aad, record[1:])
	if err != nil {
		return nil, err
	}
	return gcm.Seal(record, make([]byte, NonceSize), plaintext, nil), nil
}

// UnwrapHMAC decrypts a result of WrapHMAC. It calls the `mac` function at most once, and returns
// any error from that call. It returns ErrAuth if the record is malformed or modified, or if the
// key, handle or aad does not match. It returns an *UnsupportedError if the MAC is not 32 bytes
// long.
func UnwrapHMAC(mac MAC, h Handle, record, aad []byte) ([]byte, error) {
	if len(record) < OverheadHMAC || len(record) > MaxRecord || record[0] != FormatHMAC {
		return nil, ErrAuth
	}
	gcm, err := recordCipher(mac, h, aad, record[1:1+hmacNonceSize])
	if err != nil {
		return nil, err
	}
	plaintext, err := gcm.Open(nil, make([]byte, NonceSize), record[1+hmacNonceSize:], nil)
	if err != nil {
		return nil, ErrAuth
	}
	return plaintext, nil
}

func recordCipher(mac MAC, h Handle, context, nonce []byte) (cipher.AEAD, error) {
	sum := sha256.Sum256(context)
	key, err := mac(aad.Tuple(hmacDomain, []byte(h), sum[:], nonce))
	if err != nil {
		return nil, err
	}
	defer clear(key)
	if len(key) != sha256.Size {
		return nil, &UnsupportedError{
			Lacks: "HMAC-SHA-256", Err: fmt.Errorf("it returned %d bytes instead of %d", len(key), sha256.Size),
		}
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}
