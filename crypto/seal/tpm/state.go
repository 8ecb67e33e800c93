package tpm

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/google/go-tpm/tpm2"

	"github.com/hizo/hizo/crypto/durable"
	"github.com/hizo/hizo/crypto/seal"
)

const (
	stateFormat  = "hizo/seal/tpm/v1/ecdsa-p256/hmac-sha256/aes-256-gcm"
	tableKeySize = 32
)

// state is the content of the JSON state file.
type state struct {
	Format string `json:"format"`
	// Unfinished is true until the setup is complete. The keys are not used before then.
	Unfinished bool   `json:"unfinished,omitempty"`
	Identity   object `json:"identity"`
	Wrapping   object `json:"wrapping"`
	// Index is the handle of an NV index (nonvolatile TPM storage). The NV index holds the
	// encryption key for the Table field.
	Index tpm2.TPMHandle `json:"index"`
	// Password protects the identity key, the wrapping key and the NV index. It is empty if Bound
	// is set, because Bound then holds the password.
	Password []byte `json:"password,omitempty"`
	Bound    *bound `json:"bound,omitempty"`
	// Table is an encrypted JSON map from key names to 32-byte salts. Its layout is nonce(12)
	// ciphertext tag(16).
	Table []byte `json:"table"`
}

// object is a key or an NV index in the TPM.
type object struct {
	Handle tpm2.TPMHandle `json:"handle"`
	// TPM name: a hash of the object's public part, including its attributes
	Name []byte `json:"name"`
}

func (o object) named() tpm2.NamedHandle {
	return tpm2.NamedHandle{Handle: o.Handle, Name: tpm2.TPM2BName{Buffer: o.Name}}
}

func readState(path string) (s state, err error) {
	content, err := seal.ReadSecretFile(path)
	if err != nil {
		return s, err
	}
	defer content.Wipe()
	if json.Unmarshal(content.Reveal(), &s) != nil || s.Format != stateFormat {
		return state{}, ErrFile // omit the underlying error, whose message could quote secrets from the file
	}
	return s, nil
}

func (s state) write(path string) error {
	content, err := json.Marshal(s)
	if err != nil {
		return err
	}
	defer clear(content)
	return durable.WriteFile(path, content)
}

// indexMarker returns a value that distinguishes this seal's NV index from other indexes. The value
// is stored in the index's AuthPolicy field, which is otherwise unused.
func (s state) indexMarker() []byte {
	sum := sha256.Sum256(s.Identity.Name)
	return sum[:]
}

// findIndex looks up the NV index and its current TPM name. The name changes when the index is
// first written.
func (c *conn) findIndex() (object, error) {
	r, err := tpm2.NVReadPublic{NVIndex: c.state.Index}.Execute(c)
	if isAny(err, tpm2.TPMRCHandle) {
		return object{}, ErrOtherTPM
	} else if err != nil {
		return object{}, err
	}
	if public, err := r.NVPublic.Contents(); err != nil ||
		!bytes.Equal(public.AuthPolicy.Buffer, c.state.indexMarker()) {
		return object{}, ErrOtherTPM
	}
	return object{c.state.Index, r.NVName.Buffer}, nil
}

// load checks that the TPM has the keys named in c.state. It then decrypts c.state.Table, which
// holds a salt for each seal.Handle. The decryption key comes from the TPM's NV index.
func (c *conn) load() error {
	for _, key := range []object{c.state.Identity, c.state.Wrapping} {
		if _, err := c.readPublic(key); err != nil {
			return err
		}
	}
	index, err := c.findIndex()
	if err != nil {
		return err
	}
	if c.password == nil {
		if c.password, err = c.readPassword(); err != nil {
			return err
		}
	}
	r, err := tpm2.NVRead{
		AuthHandle: c.authorize(index, encryptOut), NVIndex: index.named(), Size: tableKeySize,
	}.Execute(c)
	if isAny(err, tpm2.TPMRCBadAuth) {
		return ErrFile
	} else if err != nil {
		return fmt.Errorf("read the NV index: %w", err)
	}
	defer clear(r.Data.Buffer)
	gcm, err := tableCipher(r.Data.Buffer)
	if err != nil {
		return err
	}
	for _, path := range []string{c.cfg.File, c.nextFile()} {
		s, err := readState(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return err
		}
		clear(s.Password)
		table, err := gcm.Open(nil, nil, s.Table, c.state.Identity.Name)
		if err != nil {
			continue
		}
		defer clear(table)
		if err := c.install(path); err != nil {
			return err
		}
		return json.Unmarshal(table, &c.salts)
	}
	return ErrOldFile
}

// writeTable encrypts the table of salts under a new key, and writes the encrypted table to a new
// state file. It then commits the change by storing the new key in the TPM's NV index. After that,
// only the new state file can be decrypted.
func (c *conn) writeTable(salts map[seal.Handle][]byte) error {
	table, err := json.Marshal(salts)
	if err != nil {
		return err
	}
	defer clear(table)
	key := random(tableKeySize)
	defer clear(key)
	gcm, err := tableCipher(key)
	if err != nil {
		return err
	}
	index, err := c.findIndex()
	if err != nil {
		return err
	}
	next := c.state
	next.Unfinished, next.Table = false, gcm.Seal(nil, nil, table, next.Identity.Name)
	if err := next.write(c.nextFile()); err != nil {
		return err
	}
	_, err = tpm2.NVWrite{
		AuthHandle: c.authorize(index, encryptIn), NVIndex: index.named(), Data: tpm2.TPM2BMaxNVBuffer{Buffer: key},
	}.Execute(c)
	if err != nil {
		return fmt.Errorf("write the NV index: %w", err)
	}
	c.state, c.salts = next, salts
	return c.install(c.nextFile())
}

func (s *Seal) nextFile() string { return s.cfg.File + ".next" }

// install renames the file at path to the state file, and syncs the directory. If path already is
// the state file, only the sync has an effect.
func (s *Seal) install(path string) error {
	if err := os.Rename(path, s.cfg.File); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(path))
}

func tableCipher(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

func random(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}
