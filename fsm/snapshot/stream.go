package snapshot

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm/internal/db"
	"github.com/hizo/hizo/fsm/internal/format"
)

// The format of a snapshot stream is
//
//	"HIZOSNAP" ‖ format (1) ‖ index (8) ‖ term (8) ‖ length of manifest (4) ‖
//	SHA-256 of the preceding fields and the manifest ‖ manifest ‖ the files, in the order of the manifest
//
// The header has the index and term under which Raft currently stores the snapshot. The manifest
// has the index and term at which the snapshot was taken. The two positions differ after a backup
// is restored into a running cluster, because Raft assigns the backup a new index.

const (
	streamMagic      = "HIZOSNAP"
	streamFormat     = 2
	streamHeaderSize = len(streamMagic) + 1 + 8 + 8 + 4 + sha256.Size
	maxManifest      = 64 << 20
)

// ErrDamaged means that a snapshot is truncated or modified, or that the data is not a snapshot.
var ErrDamaged = errors.New("snapshot is damaged")

// ErrOtherCluster means that a snapshot belongs to another cluster.
var ErrOtherCluster = errors.New("snapshot is of another cluster")

// Manifest lists the files of a snapshot.
type Manifest struct {
	Cluster     [16]byte
	Index, Term uint64 // Raft position at which the snapshot was taken
	Files       []File
}

// File describes one file of a snapshot.
type File struct {
	Name string
	Size int64  // in bytes
	Sum  []byte // SHA-256 of the contents
}

func (m *Manifest) size() int64 {
	total := int64(0)
	for _, f := range m.Files {
		total += f.Size
	}
	return total
}

// check rejects file names that escape the directory, and invalid sizes.
func (m *Manifest) check() error {
	seen := make(map[string]bool, len(m.Files))
	for _, f := range m.Files {
		switch {
		case f.Name == "" || len(f.Name) > 255 || f.Name == "." || f.Name == "..",
			strings.ContainsAny(f.Name, "/\\\x00"), seen[f.Name]:
			return fmt.Errorf("%w: file name %q", ErrDamaged, f.Name)
		case f.Size < 0 || f.Size > 1<<50 || len(f.Sum) != sha256.Size:
			return fmt.Errorf("%w: size or checksum of file %q", ErrDamaged, f.Name)
		}
		seen[f.Name] = true
	}
	return nil
}

// EncodeHeader returns the part of a stream before the files.
func EncodeHeader(m *Manifest, index, term uint64) []byte {
	body := format.Encode(streamFormat, m)
	b := append(make([]byte, 0, streamHeaderSize+len(body)), streamMagic...)
	b = append(b, streamFormat)
	b = binary.BigEndian.AppendUint64(b, index)
	b = binary.BigEndian.AppendUint64(b, term)
	b = binary.BigEndian.AppendUint32(b, uint32(len(body)))
	sum := sha256.New()
	sum.Write(b)
	sum.Write(body)
	return append(sum.Sum(b), body...)
}

// RestoreID returns an ID for the state that results from restoring the snapshot stream with this
// header. The ID is a hash of the header, so the same stream always gives the same ID. The result
// is never 0, because 0 denotes a state that was never restored.
func RestoreID(header []byte) uint64 {
	sum := sha256.Sum256(header)
	return max(binary.BigEndian.Uint64(sum[:]), 1)
}

// ReadHeader reads and verifies a header written by EncodeHeader. The manifest may be at most 64
// MiB. ReadHeader returns an *fsm.UnknownFormatError for an unknown format version, and ErrDamaged
// for any other failure.
func ReadHeader(r io.Reader) (m Manifest, index, term uint64, err error) {
	var head [streamHeaderSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return m, 0, 0, fmt.Errorf("%w: it ends within its header: %w", ErrDamaged, err)
	}
	if !bytes.HasPrefix(head[:], []byte(streamMagic)) {
		return m, 0, 0, fmt.Errorf("%w: it does not begin like a snapshot", ErrDamaged)
	}
	if got := head[len(streamMagic)]; got != streamFormat {
		return m, 0, 0, &format.UnknownError{What: "snapshot format", Got: uint64(got)}
	}
	rest := head[len(streamMagic)+1:]
	index, term = binary.BigEndian.Uint64(rest), binary.BigEndian.Uint64(rest[8:])
	length := binary.BigEndian.Uint32(rest[16:])
	if length > maxManifest {
		return m, 0, 0, fmt.Errorf("%w: a manifest of %d bytes", ErrDamaged, length)
	}
	var body bytes.Buffer
	if _, err := io.CopyN(&body, r, int64(length)); err != nil {
		return m, 0, 0, fmt.Errorf("%w: it ends within its manifest: %w", ErrDamaged, err)
	}
	sum := sha256.New()
	sum.Write(head[:streamHeaderSize-sha256.Size])
	sum.Write(body.Bytes())
	if !bytes.Equal(sum.Sum(nil), head[streamHeaderSize-sha256.Size:]) {
		return m, 0, 0, fmt.Errorf("%w: the checksum of the manifest is wrong", ErrDamaged)
	}
	m, err = decodeManifest(body.Bytes())
	return m, index, term, err
}

func decodeManifest(data []byte) (m Manifest, err error) {
	if err := format.Check("snapshot manifest", data, streamFormat); err != nil {
		return m, err
	}
	if err := format.Decode(data[1:], &m); err != nil {
		return m, fmt.Errorf("%w: manifest: %w", ErrDamaged, err)
	}
	return m, m.check()
}

// Unpack reads the rest of a stream after ReadHeader, and durably writes the stream's files into
// the new directory `dir`. It returns ErrDamaged if the files do not match the manifest, and passes
// on I/O errors. After an error, the caller must remove the directory.
func Unpack(r io.Reader, fs vfs.FS, dir string, m *Manifest) error {
	if err := fs.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, f := range m.Files {
		var err error
		if path := fs.PathJoin(dir, f.Name); linkTable(r, fs, path, f.Name) {
			err = copyChecked(io.Discard, r, f)
		} else {
			err = unpackFile(r, fs, path, f)
		}
		if err != nil {
			return err
		}
	}
	var more [1]byte
	if n, err := io.ReadFull(r, more[:]); n != 0 {
		return fmt.Errorf("%w: more bytes follow its end", ErrDamaged)
	} else if !errors.Is(err, io.EOF) {
		return fmt.Errorf("read snapshot: %w", err)
	}
	return db.SyncDir(fs, dir)
}

// linkTable tries to hard-link an sstable at the given path instead of copying it, and reports
// whether it succeeded. This works only if r reads a snapshot from the local disk. Sharing the file
// is safe, because sstables are immutable.
func linkTable(r io.Reader, fs vfs.FS, path, name string) bool {
	if w, ok := r.(raft.ReadCloserWrapper); ok {
		r = w.WrappedReadCloser()
	}
	stored, ok := r.(*streamReader)
	return ok && stored.fs == fs && strings.HasSuffix(name, ".sst") &&
		fs.Link(fs.PathJoin(stored.dir, name), path) == nil
}

func unpackFile(r io.Reader, fs vfs.FS, path string, f File) error {
	out, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	// Sync the file after each MiB. One large fsync at the end would delay the Raft log's own fsync
	// calls.
	out = vfs.NewSyncingFile(out, vfs.SyncingFileOptions{BytesPerSync: 1 << 20})
	if err = copyChecked(out, r, f); err == nil {
		err = out.Sync()
	}
	return errors.Join(err, out.Close())
}

// copyChecked copies one file of a stream, and checks its size and checksum.
func copyChecked(out io.Writer, r io.Reader, f File) error {
	sum := sha256.New()
	// Hash before writing, because vfs.File.Write may modify the buffer.
	n, err := io.Copy(io.MultiWriter(sum, out), io.LimitReader(r, f.Size))
	switch {
	case err != nil:
		err = fmt.Errorf("read snapshot: %w", err)
	case n != f.Size:
		err = fmt.Errorf("%w: it ends within file %q", ErrDamaged, f.Name)
	case !bytes.Equal(sum.Sum(nil), f.Sum):
		err = fmt.Errorf("%w: the checksum of file %q is wrong", ErrDamaged, f.Name)
	}
	return err
}

// Checksums is a function that looks up the SHA-256 of a file, given its name and its size in
// bytes. It returns nil if the checksum is not known.
type Checksums func(name string, size int64) []byte

// checksumFiles lists the files in dir with their checksums. To avoid reading a file, it first
// tries to get the checksum from the `known` function, which may be nil.
func checksumFiles(fs vfs.FS, dir string, known Checksums) ([]File, error) {
	names, err := fs.List(dir)
	if err != nil {
		return nil, err
	}
	var files []File
	for _, name := range names {
		path := fs.PathJoin(dir, name)
		info, err := fs.Stat(path)
		if err != nil {
			return nil, err
		}
		f := File{Name: name, Size: info.Size()}
		if known != nil {
			f.Sum = known(name, f.Size)
		}
		if f.Sum == nil {
			if f.Sum, err = sumFile(fs, path, sha256.New()); err != nil {
				return nil, err
			}
		}
		files = append(files, f)
	}
	return files, nil
}

func sumFile(fs vfs.FS, path string, sum hash.Hash) ([]byte, error) {
	f, err := fs.Open(path)
	if err != nil {
		return nil, err
	}
	_, err = io.Copy(sum, f)
	return sum.Sum(nil), errors.Join(err, f.Close())
}

// streamReader reads a stored snapshot as a stream. A truncated file causes a read error.
type streamReader struct {
	fs     vfs.FS
	dir    string
	header []byte
	files  []File
	open   vfs.File
	left   int64
	done   func()
	reads  *atomic.Uint64 // counts the calls of Read; may be nil
}

func (r *streamReader) Read(p []byte) (int, error) {
	if r.reads != nil {
		r.reads.Add(1)
	}
	for {
		if len(r.header) > 0 {
			n := copy(p, r.header)
			r.header = r.header[n:]
			return n, nil
		}
		if r.open != nil && r.left > 0 {
			n, err := r.open.Read(p[:min(int64(len(p)), r.left)])
			r.left -= int64(n)
			if errors.Is(err, io.EOF) {
				err = nil
				if n == 0 {
					err = fmt.Errorf("%w: file %q is too short", ErrDamaged, r.files[0].Name)
				}
			}
			return n, err
		}
		if r.open != nil {
			err := r.open.Close()
			r.open, r.files = nil, r.files[1:]
			if err != nil {
				return 0, err
			}
		}
		if len(r.files) == 0 {
			return 0, io.EOF
		}
		f, err := r.fs.Open(r.fs.PathJoin(r.dir, r.files[0].Name))
		if err != nil {
			return 0, fmt.Errorf("%w: %w", ErrDamaged, err)
		}
		r.open, r.left = f, r.files[0].Size
	}
}

// Close releases the snapshot, which can then be removed.
func (r *streamReader) Close() error {
	var err error
	if r.open != nil {
		err = r.open.Close()
		r.open = nil
	}
	if r.done != nil {
		r.done()
		r.done = nil
	}
	return err
}
