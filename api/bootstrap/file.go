// Package bootstrap reads and writes the file that authorizes `hizo cluster init`. An uninitialized
// node writes the file into its data directory. Anyone who can read the file can initialize the
// cluster. The file also pins the node's TLS public key, so an attacker cannot intercept the
// initialization request.
package bootstrap

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime"

	"github.com/hizo/hizo/crypto/durable"
)

const maxSize = 4 << 10

// ErrPermissions means that users other than the owner can read the file.
var ErrPermissions = errors.New("readable by others than its owner; chmod 600 it, and if others may have read it, restart the node for a new one")

// File is the content of the bootstrap file, which is stored as JSON with mode 0600. The file is no
// longer needed once the cluster is initialized.
type File struct {
	Node      string `json:"node"`
	Address   string `json:"address"`    // address of the node's client API, as HOST:PORT
	KeySHA256 string `json:"key_sha256"` // hex SHA-256 of the node's TLS public key (PKIX encoding)
	Token     string `json:"token"`
}

// String describes the file without its token, so that the token is never logged.
func (f File) String() string {
	return fmt.Sprintf("bootstrap file of node %s at %s", f.Node, f.Address)
}

// GoString keeps the token out of %#v.
func (f File) GoString() string { return f.String() }

// NewToken generates a bootstrap token from 32 random bytes.
func NewToken() string {
	b := make([]byte, 32)
	rand.Read(b)
	return "hizob_" + base64.RawURLEncoding.EncodeToString(b)
}

// Pin returns the hash of the node's TLS public key, decoded from KeySHA256.
func (f File) Pin() (pin [32]byte, err error) {
	b, err := hex.DecodeString(f.KeySHA256)
	if err != nil || len(b) != len(pin) {
		return pin, errors.New("bootstrap file: key_sha256 is not 64 hexadecimal digits")
	}
	return [32]byte(b), nil
}

// Write replaces the file atomically.
func (f File) Write(path string) error {
	data, err := json.MarshalIndent(f, "", "  ")
	if err != nil {
		return err
	}
	return durable.WriteFile(path, append(data, '\n'))
}

// Read reads and parses the file. It returns ErrPermissions if anyone but the owner has access to
// the file.
func Read(path string) (File, error) {
	h, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return File{}, fmt.Errorf(
			"bootstrap file %s: %w; an uninitialized node writes it into its data directory when it starts", path, err)
	}
	if err != nil {
		return File{}, fmt.Errorf("bootstrap file: %w", err)
	}
	defer h.Close()
	st, err := h.Stat()
	if err != nil {
		return File{}, fmt.Errorf("bootstrap file: %w", err)
	}
	if st.Mode().Perm()&0o077 != 0 && runtime.GOOS != "windows" { // Windows has no Unix permission bits
		return File{}, fmt.Errorf("bootstrap file %s: %w", path, ErrPermissions)
	}
	data, err := io.ReadAll(io.LimitReader(h, maxSize))
	if err != nil {
		return File{}, fmt.Errorf("bootstrap file: %w", err)
	}
	return Parse(data)
}

// Parse decodes the file's content, and rejects unknown or missing fields.
func Parse(data []byte) (File, error) {
	var f File
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&f); err != nil {
		return File{}, errors.New("bootstrap file: not of the form that a node writes")
	}
	if f.Node == "" || f.Address == "" || f.Token == "" {
		return File{}, errors.New("bootstrap file: node, address or token is missing")
	}
	if _, err := f.Pin(); err != nil {
		return File{}, err
	}
	return f, nil
}
