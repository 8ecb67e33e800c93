package proxy

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// smallBuffer is the size in bytes of the buffer that a session keeps for each direction. During a
// large transfer, the session borrows a bulkBuffer from a pool instead.
const smallBuffer = 4 << 10

type bulkBuffer [128 << 10]byte

var bulkBuffers = sync.Pool{New: func() any { return new(bulkBuffer) }}

// limitedReader is an io.LimitedReader that returns an error instead of EOF at the limit.
type limitedReader io.LimitedReader

func (l *limitedReader) Read(b []byte) (int, error) {
	if l.N <= 0 {
		return 0, errors.New("the server sends too much")
	}
	return (*io.LimitedReader)(l).Read(b)
}

// joinedWrites wraps the network connection underneath a TLS connection. It combines the 16 KiB TLS
// records of a large write into one system call. It needs no lock, because crypto/tls calls Write
// from one goroutine at a time.
type joinedWrites struct {
	net.Conn
	remaining atomic.Int64 // bytes that the current writeThrough call has yet to write
	buffer    *bulkBuffer
	filled    int
}

// writeThrough writes b to `above`, the TLS connection that wraps w. The resulting TLS records are
// buffered in w until they total len(b) bytes. Encryption only adds bytes, so the last record
// always flushes the buffer.
func (w *joinedWrites) writeThrough(above io.Writer, b []byte) (int, error) {
	w.remaining.Store(int64(min(len(b), len(bulkBuffer{}))))
	return above.Write(b)
}

func (w *joinedWrites) Write(b []byte) (int, error) {
	if w.remaining.Add(-int64(len(b))) > 0 {
		if w.buffer == nil {
			w.buffer = bulkBuffers.Get().(*bulkBuffer)
		}
		w.filled += copy(w.buffer[w.filled:], b)
		return len(b), nil
	}
	if w.buffer == nil {
		return w.Conn.Write(b)
	}
	_, err := (&net.Buffers{w.buffer[:w.filled], b}).WriteTo(w.Conn)
	bulkBuffers.Put(w.buffer)
	w.buffer, w.filled = nil, 0
	return len(b), err
}

// readAhead wraps the network connection underneath a TLS connection. It reads many TLS records
// with one system call. The fields other than joinedWrites are used only by the reading goroutine.
type readAhead struct {
	joinedWrites
	bulk bool // if true, Read fetches more bytes than requested and buffers the excess
	// If noWait is true and the buffer is empty, Read returns a timeout error instead of blocking.
	// A crypto/tls connection remains usable after a read timeout.
	noWait bool
	buffer *bulkBuffer
	rest   []byte // unread part of the buffer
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

// readAvailable reads the data that has already arrived from `above`, the TLS connection that wraps
// r. It blocks only for the first byte.
func (r *readAhead) readAvailable(above io.Reader, b []byte) (int, error) {
	r.bulk = len(b) > smallBuffer
	n, err := above.Read(b)
	r.noWait = true
	for more := n; r.bulk && err == nil && more > 0 && n < len(b); n += more {
		// Ignore the error, which is normally the timeout caused by noWait. If it is a real error,
		// crypto/tls returns it again on the next Read.
		more, _ = above.Read(b[n:])
	}
	r.noWait = false
	return n, err
}

// withBatching wraps a write function so that a long download is forwarded in larger chunks. After
// a small chunk, it pauses to let more data accumulate. This saves CPU time, because the proxy and
// the job wake up less often. The end of a download is delayed by at most one pause.
func withBatching(write func([]byte) (bool, error)) func([]byte) (bool, error) {
	const long, pause = 2 << 20, time.Millisecond
	var passed int64
	return func(b []byte) (bool, error) {
		more, err := write(b)
		if passed += int64(len(b)); !more {
			passed = 0
		} else if passed > long && len(b) > smallBuffer && len(b) < len(bulkBuffer{})/2 {
			time.Sleep(pause)
		}
		return more, err
	}
}

// relay copies data from the read function to the write function until either fails. The write
// function reports whether more bytes are likely to follow soon.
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

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }
