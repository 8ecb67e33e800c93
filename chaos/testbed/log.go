package testbed

import (
	"bytes"
	"fmt"
	"os"
)

// pipeLog returns the write end of a pipe whose content is appended to the node's log file. The
// returned channel is closed when all writers have closed the pipe, and all content is in the file.
// The caller must hold n.mu.
func (n *Node) pipeLog() (w *os.File, copied <-chan struct{}, err error) {
	log, err := os.OpenFile(n.Path("log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, nil, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		log.Close()
		return nil, nil, err
	}
	n.logPipe = fmt.Sprint("/proc/self/fd/", r.Fd())
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer log.Close()
		defer r.Close()
		for buf := make([]byte, 32<<10); ; {
			size, err := r.Read(buf)
			if err != nil {
				return
			}
			n.logGate.Lock()
			_, _ = log.Write(bytes.ReplaceAll(buf[:size], []byte{0}, nil)) // without the filling of BlockLog
			n.logGate.Unlock()
		}
	}()
	return w, done, nil
}

// BlockLog makes the running process block when it writes to standard output or standard error. It
// stops reading the process's output pipe and fills that pipe. Call unblock to resume reading. Do
// not stop the node before then.
func (n *Node) BlockLog() (unblock func(), err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.running() {
		return nil, fmt.Errorf("block the log of %s: it is not running", n.Name)
	}
	w, err := os.OpenFile(n.logPipe, os.O_WRONLY, 0)
	if err != nil {
		return nil, err
	}
	n.logGate.Lock()
	go func() { _, _ = w.Write(make([]byte, 4<<20)) }() // more than a pipe holds; returns when w is closed
	return func() { w.Close(); n.logGate.Unlock() }, nil
}
