package watch

import (
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/fsm"
)

// Cursors are opaque to clients. Their format is:
//
//	base64url( format(1) be64(history) be64(index) be32(ordinal) be32(CRC-32C of cluster id + preceding bytes) )
//
// The checksum detects corruption and cursors from another cluster. It is not a security measure: a
// cursor grants nothing, and a forged one only selects a position in the log.
const (
	cursorFormat = 1
	cursorSize   = 1 + 8 + 8 + 4 + 4
)

var cursorCRC = crc32.MakeTable(crc32.Castagnoli)

// EncodeCursor returns the text form of a cursor.
func EncodeCursor(cluster [16]byte, c fsm.Cursor) string {
	b := append(make([]byte, 0, cursorSize), cursorFormat)
	b = binary.BigEndian.AppendUint64(b, c.History)
	b = binary.BigEndian.AppendUint64(b, c.Index)
	b = binary.BigEndian.AppendUint32(b, c.Ordinal)
	b = binary.BigEndian.AppendUint32(b, cursorSum(cluster, b))
	return base64.RawURLEncoding.EncodeToString(b)
}

func cursorSum(cluster [16]byte, b []byte) uint32 {
	return crc32.Update(crc32.Checksum(cluster[:], cursorCRC), cursorCRC, b)
}

func parseCursor(cluster [16]byte, text string) (fsm.Cursor, error) {
	no := func() (fsm.Cursor, error) {
		return fsm.Cursor{}, apierror.Invalid("cursor",
			"the cursor is not from this cluster: leave it out to begin now")
	}
	if len(text) != base64.RawURLEncoding.EncodedLen(cursorSize) {
		return no()
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(b) != cursorSize || b[0] != cursorFormat ||
		binary.BigEndian.Uint32(b[cursorSize-4:]) != cursorSum(cluster, b[:cursorSize-4]) {
		return no()
	}
	return fsm.Cursor{
		History: binary.BigEndian.Uint64(b[1:]), Index: binary.BigEndian.Uint64(b[9:]),
		Ordinal: binary.BigEndian.Uint32(b[17:]),
	}, nil
}
