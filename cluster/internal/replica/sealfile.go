package replica

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/hizo/hizo/crypto/seal"
)

// SealedFile is a small JSON record on disk, encrypted and authenticated by this node's seal.
// Writes are atomic. It is not safe for concurrent use.
type SealedFile[T any] struct {
	seal seal.Seal
	Path string
	// name is a label that the encryption authenticates, so that an attacker cannot substitute
	// another encrypted file.
	name string

	loaded bool // whether the fields cached and exists are valid
	exists bool
	cached T
}

// NewSealedFile returns a handle for a file in the data directory. It does not read the file.
func NewSealedFile[T any](r *Replica, file, name string) SealedFile[T] {
	return SealedFile[T]{seal: r.Config.Seal, Path: r.Path(file), name: name}
}

// Load returns the record, and whether there is one.
func (f *SealedFile[T]) Load(ctx context.Context) (T, bool, error) {
	if f.loaded {
		return f.cached, f.exists, nil
	}
	var record T
	b, err := seal.ReadFile(ctx, f.seal, f.Path, f.name)
	if err == nil {
		err = json.Unmarshal(b, &record)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return record, false, fmt.Errorf("%s: %w", f.Path, err)
	}
	f.cached, f.exists, f.loaded = record, err == nil, true
	return f.cached, f.exists, nil
}

// Store replaces the record. After an error the file holds either the old or the new one.
func (f *SealedFile[T]) Store(ctx context.Context, record T) error {
	b, err := json.Marshal(record)
	if err != nil {
		return err
	}
	defer clear(b)
	f.loaded = false
	if err := seal.WriteFile(ctx, f.seal, f.Path, f.name, b); err != nil {
		return err
	}
	f.cached, f.exists, f.loaded = record, true, true
	return nil
}

// Remove deletes the record.
func (f *SealedFile[T]) Remove() error {
	if err := os.Remove(f.Path); err != nil {
		return err
	}
	var none T
	f.cached, f.exists, f.loaded = none, false, true
	return nil
}
