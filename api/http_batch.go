package api

import (
	"io"
	"net"
	"runtime"
	"sync"
	"time"
)

// batchSize is how many bytes a batchWriter collects before Write waits for the client.
const batchSize = 16 << 10

// batchWriter joins the small writes of a connection. The HTTP/2 server of net/http makes a system call for nearly every frame,
// although the answers to one entry of the log are all ready at once. It stands below TLS, so it holds ciphertext only.
type batchWriter struct {
	to io.Writer

	mu      sync.Mutex
	pending []byte
	err     error // the next Write reports it
}

// Write returns at once, unless batchSize bytes wait or the client does not read.
func (w *batchWriter) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return 0, w.err
	}
	first := len(w.pending) == 0
	if w.pending = append(w.pending, b...); len(w.pending) >= batchSize {
		w.flush()
	} else if first {
		go func() {
			runtime.Gosched() // other answers that are ready come first
			w.mu.Lock()
			defer w.mu.Unlock()
			w.flush()
		}()
	}
	return len(b), w.err
}

func (w *batchWriter) flush() {
	if len(w.pending) > 0 {
		_, w.err = w.to.Write(w.pending)
	}
	if w.pending = w.pending[:0]; cap(w.pending) > batchSize/2 {
		w.pending = nil // idle connections stay small
	}
}

// timedConn ends a connection whose client reads nothing. HTTP2Config.WriteByteTimeout would set two deadlines for each frame.
type timedConn struct{ net.Conn }

func (c timedConn) Write(b []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(pingAfter + pingTimeout))
	return c.Conn.Write(b)
}

// growStack gives a new goroutine the stack that a call needs, in one step. Otherwise Go copies the stack three times in the middle
// of the call, which took a tenth of the leader's time with HTTP/2 (https://go.dev/issue/18138).
//
//go:noinline
func growStack(i int) byte {
	if i == 0 { // always; the frame is reserved, but not zeroed
		return 0
	}
	var frame [12 << 10]byte
	return frame[i]
}
