package protocol

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
)

// smallBuffer is the size in bytes of the buffer that each direction of a session owns. A bulkBuffer is borrowed during large transfers.
const smallBuffer = 4 << 10

type bulkBuffer [128 << 10]byte

var bulkBuffers = sync.Pool{New: func() any { return new(bulkBuffer) }}

// limited is an io.LimitedReader that says why it ends.
type limited io.LimitedReader

func (l *limited) Read(b []byte) (int, error) {
	if l.N <= 0 {
		return 0, errors.New("the server sends too much")
	}
	return (*io.LimitedReader)(l).Read(b)
}

// readAhead lies below TLS. crypto/tls returns one record for each Read, and databases write records of 8 KiB. With readAhead, one
// system call reads many records and one writes them. Only the reading goroutine touches the fields.
type readAhead struct {
	net.Conn
	bulk   bool // read more than is asked for
	noWait bool // report a timeout, which TLS survives, instead of reading from Conn
	buffer *bulkBuffer
	rest   []byte // of buffer
}

func (r *readAhead) Read(b []byte) (int, error) {
	if len(r.rest) == 0 {
		if r.noWait {
			return 0, os.ErrDeadlineExceeded
		}
		if !r.bulk {
			return r.Conn.Read(b)
		}
		r.buffer = bulkBuffers.Get().(*bulkBuffer)
		n, err := r.Conn.Read(r.buffer[:])
		if n == 0 {
			return 0, err
		}
		r.rest = r.buffer[:n]
	}
	n := copy(b, r.rest)
	if r.rest = r.rest[n:]; len(r.rest) == 0 {
		bulkBuffers.Put(r.buffer)
		r.buffer, r.rest = nil, nil
	}
	return n, nil
}

// gather fills b with all that has arrived at the connection above r. It waits for the first byte only.
func (r *readAhead) gather(above io.Reader, b []byte) (int, error) {
	r.bulk = len(b) > smallBuffer
	n, err := above.Read(b)
	r.noWait = true
	for more := n; r.bulk && err == nil && more > 0 && n < len(b); n += more {
		more, _ = above.Read(b[n:]) // TLS repeats a real error at the next Read
	}
	r.noWait = false
	return n, err
}

// relay passes what it reads to write until one of them fails. write reports whether more bytes are likely to follow soon.
func relay(read func([]byte) (int, error), write func([]byte) (more bool, err error)) {
	step := func(b []byte) (bulk, ok bool) {
		n, readErr := read(b)
		if n == 0 {
			return false, readErr == nil
		}
		more, err := write(b[:n])
		return more && n >= smallBuffer, err == nil && readErr == nil
	}
	small := make([]byte, smallBuffer)
	for bulk, ok := false, true; ok; {
		if !bulk {
			bulk, ok = step(small)
			continue
		}
		large := bulkBuffers.Get().(*bulkBuffer)
		bulk, ok = step(large[:])
		bulkBuffers.Put(large)
	}
}
