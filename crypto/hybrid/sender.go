package hybrid

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"

	"github.com/hizo/hizo/crypto/secret"
)

// A key encapsulation costs about as much as encrypting a megabyte, so a Sender performs only one.
// It encrypts a random AES-256 key (the message key) to the public key, and then encrypts each
// message with the message key. HPKE contexts are not used, because Python's cryptography package
// does not support them.
//
//	message = nonce(12) ciphertext tag(16)

const messageKeySize = 32

// Sender encrypts a series of messages to one public key. One Sender may encrypt at most 2^32
// messages (NIST SP 800-38D, section 8.3).
type Sender struct {
	encryptedKey []byte
	aead         cipher.AEAD
}

// NewSender generates a message key and encrypts it to the given public key. See Seal for the
// `info` argument and the errors.
func NewSender(public, info []byte) (*Sender, error) {
	key := make([]byte, messageKeySize)
	defer clear(key)
	rand.Read(key)
	encrypted, err := Seal(public, info, key)
	if err != nil {
		return nil, err
	}
	aead, err := newAEAD(key)
	return &Sender{encryptedKey: encrypted, aead: aead}, err
}

// EncryptedKey returns the encrypted message key, which the recipient passes to NewReceiver. It has
// Overhead + 32 bytes.
func (s *Sender) EncryptedKey() []byte { return s.encryptedKey }

// Seal encrypts one message with AES-256-GCM and a random nonce, and binds it to the associated
// data. The result is 28 bytes longer than plaintext.
func (s *Sender) Seal(plaintext, associated []byte) []byte {
	return s.aead.Seal(nil, nil, plaintext, associated)
}

// Receiver decrypts the messages of one Sender, in any order.
type Receiver struct{ aead cipher.AEAD }

// NewReceiver returns a Receiver for the result of Sender.EncryptedKey. It returns ErrOpen if
// encryptedKey was modified, or was encrypted with a different public key or `info` argument.
func (k *Key) NewReceiver(encryptedKey, info []byte) (*Receiver, error) {
	key, err := k.Open(encryptedKey, info)
	defer key.Wipe()
	if err != nil || key.Len() != messageKeySize {
		return nil, ErrOpen
	}
	aead, err := newAEAD(key.Reveal())
	return &Receiver{aead: aead}, err
}

// Open decrypts a result of Sender.Seal. The caller wipes the plaintext. It returns ErrOpen if the
// message was modified, comes from a different Sender, or was bound to different associated data.
func (r *Receiver) Open(message, associated []byte) (secret.Bytes, error) {
	plain, err := r.aead.Open(nil, nil, message, associated)
	if err != nil {
		return secret.Bytes{}, ErrOpen
	}
	return secret.New(plain), nil
}

func newAEAD(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}
