package snapshot

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Source describes a Pebble checkpoint that NewStream turns into a snapshot stream.
type Source struct {
	FS          vfs.FS
	Dir         string // directory of the checkpoint
	Cluster     [16]byte
	Index, Term uint64
	Known       Checksums // checksums that were already computed; may be nil
	// Pace, if not nil, is called before each file read. It can block to throttle the stream, or
	// return an error to abort it.
	Pace func() error
	Done func() // called when the stream is closed; may be nil
}

// NewStream returns a snapshot stream, and its size in bytes, for a Pebble checkpoint that is not
// managed by a Store. It returns the errors of the file system and of src.Pace. Reading fails with
// ErrDamaged if a file does not match its checksum.
func NewStream(src Source) (stream io.ReadCloser, size int64, err error) {
	fs := &checkedFS{FS: src.FS, pace: src.Pace, files: map[string]File{}}
	files, err := checksumFiles(fs, src.Dir, src.Known)
	if err != nil {
		return nil, 0, err
	}
	for _, f := range files {
		fs.files[f.Name] = f
	}
	m := Manifest{Cluster: src.Cluster, Index: src.Index, Term: src.Term, Files: files}
	header := EncodeHeader(&m, m.Index, m.Term)
	stream = &streamReader{fs: fs, dir: src.Dir, header: header, files: files, done: src.Done}
	return stream, int64(len(header)) + m.size(), nil
}

// checkedFS throttles reads, and verifies files against their known checksums.
type checkedFS struct {
	vfs.FS
	pace  func() error    // throttles reads; may be nil
	files map[string]File // expected files, by name
}

func (fs *checkedFS) Open(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(path, opts...)
	if err != nil {
		return nil, err
	}
	return &checkedFile{File: f, pace: fs.pace, want: fs.files[fs.PathBase(path)], sum: sha256.New()}, nil
}

type checkedFile struct {
	vfs.File
	pace func() error
	want File // expected size and checksum; zero if not known yet
	sum  hash.Hash
	read int64
}

func (f *checkedFile) Read(p []byte) (int, error) {
	if f.pace != nil {
		if err := f.pace(); err != nil {
			return 0, err
		}
	}
	n, err := f.File.Read(p)
	if f.want.Sum == nil {
		return n, err
	}
	f.sum.Write(p[:n])
	if f.read += int64(n); f.read == f.want.Size && !bytes.Equal(f.sum.Sum(nil), f.want.Sum) {
		return 0, fmt.Errorf("%w: file %q has changed on this node's disk: transfer leadership to another node, and check the disk", ErrDamaged, f.want.Name)
	}
	return n, err
}
