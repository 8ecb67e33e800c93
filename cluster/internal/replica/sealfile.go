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

// SealedFile is a small record on the disk that only this node's seal can make and read. After a crash it holds the old
// record or the new one. It is not safe for concurrent use.
type SealedFile[T any] struct {
	seal seal.Seal
	Path string
	name string // bound to the contents, so that one file does not pass for another

	loaded bool // now and exists are what the file holds
	exists bool
	cached T
}

// NewSealedFile names a file of the data directory. It reads nothing yet.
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

// Store replaces the record. After an error the file may hold either.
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
