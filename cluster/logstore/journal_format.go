package logstore

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// The journal is a file of fixed size. Its first block is a label, and each append writes one
// record after it. A record starts at a block boundary and is padded with zeros, so a torn write
// cannot damage another record. Integers are big endian; sizes are in bytes.
//
//	label   "hizo journal 1\n" ‖ id (16) ‖ zeros
//	record  id (16) ‖ number (8) ‖ length of the entries (4) ‖ their CRC-32C (4) ‖ CRC-32C of these 32 bytes (4) ‖ entries
//	entry   index (8) ‖ term (8) ‖ type (1) ‖ appended at (8, Unix ns or 0) ‖ length (4) ‖ data ‖ length (4) ‖ extensions
//	anchor  id (16) ‖ size of the file (8) ‖ number of the first live record (8) ‖ CRC-32C (4) ‖ 2
//
// The anchor is stored in bbolt, and gives the number of the first record that is still needed.
// Records with lower numbers may be overwritten. The id is random and never leaves the node, so a
// client cannot craft data that looks like a record.
const (
	block        = 4096
	journalMagic = "hizo journal 1\n"
	recordHead   = 36
	entryHead    = 25
)

var keyAnchor = []byte("Journal")

type journalID [16]byte

// anchor is stored in the database. It identifies the database's journal, and the first journal
// record that has not been moved to the database.
type anchor struct {
	id   journalID
	size int
	next uint64
}

func (a anchor) encode() []byte {
	b := binary.BigEndian.AppendUint64(a.id[:], uint64(a.size))
	b = binary.BigEndian.AppendUint64(b, a.next)
	return appendSum(b, stableSum(keyAnchor, b))
}

func decodeAnchor(b []byte) (anchor, error) {
	if len(b) < 32 {
		return anchor{}, errChecksum
	}
	a := anchor{id: journalID(b), size: int(binary.BigEndian.Uint64(b[16:])), next: binary.BigEndian.Uint64(b[24:])}
	if !bytes.Equal(a.encode(), b) {
		return anchor{}, errChecksum
	}
	return a, nil
}

func label(id journalID) []byte {
	b := make([]byte, block)
	copy(b[copy(b, journalMagic):], id[:])
	return b
}

// recordSize returns the size in bytes of a journal record with these entries, including padding.
func recordSize(entries []*raft.Log) int {
	size := recordHead
	for _, e := range entries {
		size += entryHead + 4 + len(e.Data) + 4 + len(e.Extensions)
	}
	return (size + block - 1) / block * block
}

// encodeRecord encodes entries into the record buffer, whose length must be recordSize(entries).
func encodeRecord(record []byte, id journalID, number uint64, entries []*raft.Log) {
	b := record[recordHead:recordHead]
	for _, e := range entries {
		var at int64
		if !e.AppendedAt.IsZero() {
			at = e.AppendedAt.UnixNano()
		}
		b = binary.BigEndian.AppendUint64(b, e.Index)
		b = binary.BigEndian.AppendUint64(b, e.Term)
		b = binary.BigEndian.AppendUint64(append(b, byte(e.Type)), uint64(at))
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(e.Data))), e.Data...)
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(e.Extensions))), e.Extensions...)
	}
	clear(record[recordHead+len(b):])
	copy(record, id[:])
	binary.BigEndian.PutUint64(record[16:], number)
	binary.BigEndian.PutUint32(record[24:], uint32(len(b)))
	binary.BigEndian.PutUint32(record[28:], crc32.Checksum(b, castagnoli))
	binary.BigEndian.PutUint32(record[32:], crc32.Checksum(record[:32], castagnoli))
}

// decodeEntries returns the entries of a record. They share their bytes with b.
func decodeEntries(b []byte) (entries []*raft.Log, err error) {
	errShort := errors.New("an entry is cut short")
	for len(b) > 0 {
		if len(b) < entryHead {
			return nil, errShort
		}
		e := &raft.Log{
			Index: binary.BigEndian.Uint64(b), Term: binary.BigEndian.Uint64(b[8:]), Type: raft.LogType(b[16]),
		}
		if at := int64(binary.BigEndian.Uint64(b[17:])); at != 0 {
			e.AppendedAt = time.Unix(0, at).UTC()
		}
		b = b[entryHead:]
		for _, field := range []*[]byte{&e.Data, &e.Extensions} {
			if len(b) < 4 || uint64(binary.BigEndian.Uint32(b)) > uint64(len(b)-4) {
				return nil, errShort
			}
			end := 4 + int(binary.BigEndian.Uint32(b))
			*field, b = b[4:end:end], b[end:]
		}
		entries = append(entries, e)
	}
	return entries, nil
}

// record is a journal record with an intact header.
type record struct {
	number  uint64
	entries []byte // encoded entries; nil if the record is torn or corrupt
}

// findRecords returns the journal records whose number is at least a.next, ordered by number. It
// scans every block, so a corrupt record does not hide later records.
func findRecords(file []byte, a anchor) (found []record) {
	for at := block; at+recordHead <= len(file); at += block {
		head, rest := file[at:at+recordHead], file[at+recordHead:]
		r := record{number: binary.BigEndian.Uint64(head[16:])}
		if journalID(head) != a.id || r.number < a.next ||
			crc32.Checksum(head[:32], castagnoli) != binary.BigEndian.Uint32(head[32:]) {
			continue
		}
		n := uint64(binary.BigEndian.Uint32(head[24:]))
		if n <= uint64(len(rest)) && crc32.Checksum(rest[:n], castagnoli) == binary.BigEndian.Uint32(head[28:]) {
			r.entries = rest[:n]
		}
		found = append(found, r)
	}
	slices.SortFunc(found, func(a, b record) int { return cmp.Compare(a.number, b.number) })
	return found
}

// replay returns the entries of a journal, and the number of the next record to write. A crash can
// leave only the last record incomplete, because each record is synced before the next is written.
// Damage to any earlier record is reported as corruption.
func replay(file []byte, a anchor) (entries []*raft.Log, next uint64, err error) {
	if len(file) != a.size {
		return nil, 0, fmt.Errorf("the file has %d of %d bytes", len(file), a.size)
	}
	if !bytes.HasPrefix(file, label(a.id)) {
		return nil, 0, errors.New("its label is not that of this database's journal")
	}
	next = a.next
	records := findRecords(file, a)
	for i, r := range records {
		if r.number != next {
			return nil, 0, fmt.Errorf("record %d is missing", next)
		}
		if r.entries == nil {
			if i == len(records)-1 {
				break
			}
			return nil, 0, fmt.Errorf("record %d: %w", next, errChecksum)
		}
		more, err := decodeEntries(r.entries)
		if err != nil {
			return nil, 0, fmt.Errorf("record %d: %w", next, err)
		}
		entries = append(entries, more...)
		next++
	}
	return entries, next, nil
}
