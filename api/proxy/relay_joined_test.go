package proxy

import (
	"bytes"
	"crypto/rand"
	"net"
	"slices"
	"testing"
)

type recordingConn struct {
	net.Conn
	got    []byte
	writes int
}

func (c *recordingConn) Write(b []byte) (int, error) {
	c.got, c.writes = append(c.got, b...), c.writes+1
	return len(b), nil
}

// inRecords simulates TLS by splitting writes into records, each slightly longer than its payload.
type inRecords struct {
	below *joinedWrites
	sent  []byte
}

func (r *inRecords) Write(b []byte) (int, error) {
	for piece := range slices.Chunk(b, 16<<10) {
		record := append([]byte("twenty-two more bytes."), piece...)
		r.sent = append(r.sent, record...)
		_, _ = r.below.Write(record)
	}
	return len(b), nil
}

func TestJoinedWritesKeepNothingBack(t *testing.T) {
	for _, size := range []int{1, 16 << 10, 16<<10 + 1, 112<<10 + 1, 128<<10 - 1, 128 << 10, 128<<10 + 1} {
		conn, data := &recordingConn{}, make([]byte, size)
		rand.Read(data)
		above := &inRecords{below: &joinedWrites{Conn: conn}}
		for round := 1; round <= 2; round++ {
			if _, err := above.below.writeThrough(above, data); err != nil || !bytes.Equal(conn.got, above.sent) ||
				conn.writes > 3*round {
				t.Errorf("size %d: %d of %d bytes arrived in %d writes: %v", size, len(conn.got), len(above.sent),
					conn.writes, err)
			}
		}
	}
}
