package transport

import (
	"encoding/binary"
	"errors"
	"strings"
)

// Each node advertises its peer address in memberlist's node metadata, encoded as:
//
//	format version (1 byte, always 2) ‖ length of the address (uvarint) ‖ address
const (
	metaFormat  = 2
	maxMetaAddr = 200 // maximum length of the peer address, in bytes
)

// ErrMeta means that gossip metadata is malformed or too long.
var ErrMeta = errors.New("gossip metadata is malformed or too long")

func encodeMeta(peerAddr string) ([]byte, error) {
	if !validAddr(peerAddr) {
		return nil, ErrMeta
	}
	b := binary.AppendUvarint([]byte{metaFormat}, uint64(len(peerAddr)))
	return append(b, peerAddr...), nil
}

func decodeMeta(b []byte) (peerAddr string, err error) {
	if len(b) < 2 || b[0] != metaFormat {
		return "", ErrMeta
	}
	b = b[1:]
	size, n := binary.Uvarint(b)
	if n <= 0 || size > maxMetaAddr || size > uint64(len(b)-n) {
		return "", ErrMeta
	}
	if peerAddr = string(b[n : n+int(size)]); !validAddr(peerAddr) {
		return "", ErrMeta
	}
	return peerAddr, nil
}

// validAddr reports whether an address is short enough and consists of printable ASCII characters
// without spaces. Addresses appear in logs, so they must not contain control characters.
func validAddr(s string) bool {
	return len(s) <= maxMetaAddr && !strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r > '~' })
}
