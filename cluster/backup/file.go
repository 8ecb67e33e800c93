// Package backup writes and reads backup files, and stores them in a directory or an S3 bucket. It
// depends on neither the state machine nor the peer transport, so the CLI can verify a file without
// them.
//
// A backup is one file:
//
//	hizo-backup-v2 LF
//	header                    one line of JSON (Header)
//	chunk …                   length (4, big endian) ‖ AES-256-GCM of up to 64 KiB; only the last may be shorter
//	0                         4 bytes, the end of the chunks
//	proof                     one line of JSON (Proof)
//	sha256 HEX LF             of everything before this line; it shows accidental damage
//
// The chunks hold a snapshot of the state (see package fsm), encrypted with a new file key for each
// backup. The file key is encrypted to the key holders' public key. Decrypting a backup therefore
// takes as many key shares as unsealing the cluster. Each chunk's associated data covers the
// header, the chunk number, and a last-chunk flag.
//
// The digest of a backup is the SHA-256 of everything before the proof. The cluster stores the
// digest in an audit record. The proof shows that a majority of the members signed an audit log
// containing that record. Anyone with the cluster's trust file can therefore verify the backup
// offline.
//
// The audit record also contains a MAC that can be computed only with the root key. A restore
// checks the MAC as well.
//
// Only a complete file can be verified or restored.
package backup

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/aesgcm"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

const (
	magic     = "hizo-backup-v2\n"
	oldMagic  = "hizo-backup-v1\n" // first line of backups written by pre-release builds
	chunkSize = 64 << 10
	maxHeader = 64 << 10
	maxProof  = 64 << 20
)

var (
	// ErrDamaged means that a file is truncated, modified, or not a backup at all.
	ErrDamaged = errors.New("the backup is damaged")
	// ErrOldFormat means that a pre-release build wrote the file.
	ErrOldFormat = errors.New("an older build wrote this backup, and this build cannot read it. " +
		"Restore it with the older build and run `hizo secret export`, " +
		"then create a new cluster and run `hizo secret import`")
	// ErrFormat means that a newer release wrote the file.
	ErrFormat = errors.New(
		"the backup has a format that this release does not know: use the release that created it, or a newer one")
)

func damaged(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

// Header describes a backup. It is not encrypted.
type Header struct {
	Cluster     string `json:"cluster"` // cluster ID in hex
	Name        string `json:"name"`
	Origin      string `json:"origin"`          // name of the audit log, as it appears in checkpoints
	Created     int64  `json:"created_unix_ms"` // cluster time
	Version     string `json:"version"`         // release that created the backup
	Development bool   `json:"development"`

	Index   uint64 `json:"index"` // Raft log index at which the snapshot was taken
	Term    uint64 `json:"term"`
	Records uint64 `json:"audit_records"` // number of audit records in the snapshot
	Root    []byte `json:"audit_root"`    // root hash of the audit log's Merkle tree
	Bytes   int64  `json:"state_bytes"`   // size of the encrypted state

	Threshold  int `json:"key_holders_needed"`
	KeyHolders int `json:"key_holders"`
	// Deal holds cryptographic commitments to the key holders' Shamir shares. The commitments are
	// public. A restore uses them to detect a wrong share.
	Deal []byte `json:"key_holders_deal"`
	Key  []byte `json:"key"` // encryption key of this file, itself encrypted to the key holders' public key
}

// Proof links the file's digest to a checkpoint that the members signed.
type Proof struct {
	MAC    []byte   `json:"mac"`
	Record []byte   `json:"record"` // encoded audit record that contains the file's digest and the MAC
	Path   [][]byte `json:"path"`   // Merkle proof that the last checkpoint of Chain includes Record
	// Prefix is the Merkle proof that the audit log in the backup is a prefix of the log at the
	// last checkpoint in Chain.
	Prefix [][]byte `json:"prefix"`
	Chain  []Link   `json:"chain"` // signed checkpoints, oldest first; the last checkpoint covers Record
}

// Link is one signed checkpoint in a chain, with a Merkle consistency proof that it extends the
// previous checkpoint.
type Link struct {
	Size       uint64      `json:"size"`
	Root       []byte      `json:"root"`
	Time       int64       `json:"time_unix_ms"`
	Signatures []Signature `json:"signatures"`
	Extends    [][]byte    `json:"extends"` // consistency proof from the previous link
	Members    []Leaf      `json:"members"` // records since the previous link that change the set of signers
}

// Signature is a node's signature of a checkpoint.
type Signature struct {
	Node      string `json:"node"`
	Key       []byte `json:"key"` // first 4 bytes of the SHA-256 of the node's PKIX public key
	Signature []byte `json:"signature"`
}

// Leaf is an audit record, with a Merkle proof of its inclusion in the enclosing Link's checkpoint.
type Leaf struct {
	Leaf []byte   `json:"leaf"`
	Seq  uint64   `json:"seq"`
	Path [][]byte `json:"path"`
}

// line returns the canonical one-line JSON encoding of a value.
func line(v any) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return nil, err
	}
	return b.Bytes(), nil
}

// decodeLine decodes a line of JSON, and rejects it unless it is canonical.
func decodeLine(b []byte, v any) error {
	if err := json.Unmarshal(b, v); err != nil {
		return err
	}
	if again, err := line(v); err != nil || !bytes.Equal(again, b) {
		return errors.New("it is not encoded as this program encodes it")
	}
	return nil
}

// keyInfo returns the context data that binds the encrypted file key to the rest of the header.
func keyInfo(h Header) ([]byte, error) {
	h.Key = nil
	b, err := line(h)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(b)
	return aad.Tuple("hizo/backup/key/v1", sum[:]), nil
}

func chunkAAD(header [32]byte, number uint64, last bool) []byte {
	b := aad.AppendString(make([]byte, 0, 96), "hizo/backup/chunk/v1")
	b = aad.AppendBytes(b, header[:])
	b = aad.AppendUint64(b, number)
	if last {
		return aad.AppendByte(b, 1)
	}
	return aad.AppendByte(b, 0)
}

// Writer writes a backup file. Call Write with the snapshot data, then End, then WriteProof.
type Writer struct {
	w      io.Writer
	all    hash.Hash // SHA-256 of all bytes so far
	cipher *aesgcm.Cipher
	header [32]byte
	buf    []byte
	sealed []byte // ciphertext buffer, reused to avoid garbage collection
	number uint64
	bytes  uint64
}

// NewWriter begins a backup. It generates the file's key, and encrypts that key to the key holders'
// public key.
func NewWriter(w io.Writer, h Header, keyHolders []byte) (*Writer, error) {
	key := secret.Random(aesgcm.KeySize)
	defer key.Wipe()
	info, err := keyInfo(h)
	if err != nil {
		return nil, err
	}
	if h.Key, err = hybrid.Seal(keyHolders, info, key.Reveal()); err != nil {
		return nil, fmt.Errorf("seal the backup's key to the key holders: %w", err)
	}
	cipher, err := aesgcm.New(key.Reveal())
	if err != nil {
		return nil, err
	}
	b, err := line(h)
	if err != nil {
		return nil, err
	}
	if len(b) > maxHeader {
		return nil, fmt.Errorf("the header has %d bytes, at most %d fit", len(b), maxHeader)
	}
	e := &Writer{w: w, all: sha256.New(), cipher: cipher, header: sha256.Sum256(b), buf: make([]byte, 0, chunkSize)}
	return e, e.put([]byte(magic), b)
}

func (e *Writer) put(parts ...[]byte) error {
	for _, b := range parts {
		e.all.Write(b)
		n, err := e.w.Write(b)
		e.bytes += uint64(n)
		if err != nil {
			return err
		}
	}
	return nil
}

// Write encrypts and writes the next bytes of the snapshot.
func (e *Writer) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		// flush a full chunk only once more data follows, because the last chunk must be marked as
		// last
		if len(e.buf) == chunkSize {
			if err := e.chunk(false); err != nil {
				return n - len(p), err
			}
		}
		take := min(len(p), chunkSize-len(e.buf))
		e.buf = append(e.buf, p[:take]...)
		p = p[take:]
	}
	return n, nil
}

func (e *Writer) chunk(last bool) error {
	e.sealed = e.cipher.AppendSeal(append(e.sealed[:0], 0, 0, 0, 0), e.buf, chunkAAD(e.header, e.number, last))
	e.number++
	e.buf = e.buf[:0]
	binary.BigEndian.PutUint32(e.sealed, uint32(len(e.sealed)-4))
	return e.put(e.sealed)
}

// End writes the last chunk of the snapshot. It returns the backup's digest and the number of bytes
// written so far.
func (e *Writer) End() (digest [32]byte, size uint64, err error) {
	if err := e.chunk(true); err != nil {
		return digest, 0, err
	}
	if err := e.put(make([]byte, 4)); err != nil {
		return digest, 0, err
	}
	return [32]byte(e.all.Sum(nil)), e.bytes, nil
}

// WriteProof writes the proof, which ends the file.
func (e *Writer) WriteProof(p Proof) error {
	b, err := line(p)
	if err != nil {
		return err
	}
	if len(b) > maxProof {
		return fmt.Errorf("the proof has %d bytes, at most %d fit", len(b), maxProof)
	}
	if err := e.put(b); err != nil {
		return err
	}
	return e.put(checksumLine(e.all))
}

const checksumPrefix = "sha256 "

func checksumLine(all hash.Hash) []byte {
	return append(hex.AppendEncode([]byte(checksumPrefix), all.Sum(nil)), '\n')
}

// Reader reads a backup.
type Reader struct {
	in     *bufio.Reader
	all    hash.Hash
	header Header
	sum    [32]byte // SHA-256 of the header's line
	number uint64
	chunks [2][]byte // ciphertext buffers, used in turn so that the previous chunk stays valid
	ended  bool
	digest [32]byte
}

// NewReader begins to read a backup, up to the end of its header.
func NewReader(r io.Reader) (*Reader, error) {
	e := &Reader{in: bufio.NewReaderSize(r, 128<<10), all: sha256.New()}
	begin := make([]byte, len(magic))
	if _, err := io.ReadFull(e.in, begin); err != nil {
		return nil, e.readError(err, "it ends in its first line")
	}
	if string(begin) == oldMagic {
		return nil, ErrOldFormat
	}
	if string(begin) != magic {
		if bytes.HasPrefix(begin, []byte("hizo-backup-v")) {
			return nil, ErrFormat
		}
		return nil, damaged("the file does not begin as backups do")
	}
	e.all.Write(begin)
	b, err := e.readLine(maxHeader)
	if err != nil {
		return nil, err
	}
	if err := decodeLine(b, &e.header); err != nil {
		return nil, damaged("its header cannot be read")
	}
	e.sum = sha256.Sum256(b)
	return e, nil
}

// Header returns the file's header, which has not been verified.
func (e *Reader) Header() Header { return e.header }

func (e *Reader) readError(err error, why string) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return damaged("%s: the rest of the file is missing", why)
	}
	return fmt.Errorf("read the backup: %w", err)
}

// readLine reads one line, and adds it to the checksum.
func (e *Reader) readLine(limit int) ([]byte, error) {
	var b []byte
	for {
		part, err := e.in.ReadSlice('\n')
		b = append(b, part...)
		if len(b) > limit {
			return nil, damaged("a line is too long for a backup")
		}
		if err == nil {
			e.all.Write(b)
			return b, nil
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return nil, e.readError(err, "it ends in a line")
		}
	}
}

// next returns the ciphertext of the next chunk, or nil after the last chunk. The returned slice
// stays valid across one more call to next. The second call overwrites it.
func (e *Reader) next() ([]byte, error) {
	var head [4]byte
	if _, err := io.ReadFull(e.in, head[:]); err != nil {
		return nil, e.readError(err, "it ends between chunks")
	}
	e.all.Write(head[:])
	n := binary.BigEndian.Uint32(head[:])
	if n == 0 {
		if e.number == 0 {
			return nil, damaged("it holds no state")
		}
		e.ended, e.digest = true, [32]byte(e.all.Sum(nil))
		return nil, nil
	}
	if n < aesgcm.Overhead || n > chunkSize+aesgcm.Overhead {
		return nil, damaged("a chunk has the impossible length of %d bytes", n)
	}
	b := slices.Grow(e.chunks[e.number%2][:0], int(n))[:n]
	e.chunks[e.number%2] = b
	if _, err := io.ReadFull(e.in, b); err != nil {
		return nil, e.readError(err, "it ends in a chunk")
	}
	e.all.Write(b)
	e.number++
	return b, nil
}

// Skip reads to the end of the encrypted snapshot without decrypting it.
func (e *Reader) Skip() error {
	for !e.ended {
		if _, err := e.next(); err != nil {
			return err
		}
	}
	return nil
}

// Proof reads the proof section, which follows the snapshot in the file. It also returns the file's
// digest. The caller must check the digest against the proof.
func (e *Reader) Proof() (p Proof, digest [32]byte, err error) {
	if !e.ended {
		return p, digest, errors.New("the proof follows the state: read the state first")
	}
	b, err := e.readLine(maxProof)
	if err != nil {
		return p, digest, err
	}
	want := checksumLine(e.all)
	got := make([]byte, len(want))
	if _, err := io.ReadFull(e.in, got); err != nil {
		return p, digest, e.readError(err, "it ends in its last line")
	}
	if !bytes.Equal(got, want) {
		return p, digest, damaged(
			"its checksum is wrong: the file was changed, for example on its way or by a broken disk")
	}
	if _, err := e.in.ReadByte(); !errors.Is(err, io.EOF) {
		return p, digest, damaged("there are bytes after its end")
	}
	if err := decodeLine(b, &p); err != nil {
		return p, digest, damaged("its proof cannot be read")
	}
	return p, e.digest, nil
}

// Body returns a reader that decrypts the snapshot, using the key holders' private key. If reading
// fails before EOF, the caller must discard everything it has read.
func (e *Reader) Body(keyHolders *hybrid.Key) (io.Reader, error) {
	info, err := keyInfo(e.header)
	if err != nil {
		return nil, err
	}
	key, err := keyHolders.Open(e.header.Key, info)
	if err != nil {
		return nil, fmt.Errorf("open the key of the backup: %w", err)
	}
	defer key.Wipe()
	cipher, err := aesgcm.New(key.Reveal())
	if err != nil {
		return nil, err
	}
	return &body{file: e, cipher: cipher}, nil
}

type body struct {
	file   *Reader
	cipher *aesgcm.Cipher
	ahead  []byte // ciphertext of the next chunk
	plain  []byte
	done   bool
}

func (b *body) Read(p []byte) (int, error) {
	for len(b.plain) == 0 {
		if b.done {
			return 0, io.EOF
		}
		if err := b.open(); err != nil {
			return 0, err
		}
	}
	n := copy(p, b.plain)
	b.plain = b.plain[n:]
	return n, nil
}

// open decrypts one chunk. Decryption needs to know whether the chunk is the last in the file, so
// open reads one chunk ahead.
func (b *body) open() (err error) {
	if b.ahead == nil {
		if b.ahead, err = b.file.next(); err != nil {
			return err
		}
	}
	now, number := b.ahead, b.file.number-1
	if b.ahead, err = b.file.next(); err != nil {
		return err
	}
	b.done = b.ahead == nil
	if b.plain, err = b.cipher.Open(now, chunkAAD(b.file.sum, number, b.done)); err != nil {
		return damaged("chunk %d cannot be decrypted", number)
	}
	return nil
}
