package durable

import "io"

// File is a file that is being written, such as an *os.File or a vfs.File of Pebble.
type File interface {
	io.Writer
	// Sync flushes the written bytes to stable storage. After an error, they may be lost.
	Sync() error
}

// Writer writes a large file, and calls Sync each time a fixed number of bytes has been written. A
// single sync of gigabytes would stall all other syncs on the same disk for seconds, including
// those of the Raft log. The caller must sync the file once more at the end, and close it.
type Writer struct {
	file           File
	step, unsynced int
}

// NewWriter returns a Writer that syncs f after every `step` bytes. The step must be positive.
func NewWriter(f File, step int) *Writer { return &Writer{file: f, step: step} }

// Write implements io.Writer. It returns the first error of a write or a sync. The caller must then
// discard the file.
func (w *Writer) Write(p []byte) (written int, err error) {
	for written < len(p) && err == nil {
		var n int
		n, err = w.file.Write(p[written:min(len(p), written+w.step-w.unsynced)])
		written += n
		if w.unsynced += n; w.unsynced == w.step && err == nil {
			w.unsynced, err = 0, w.file.Sync()
		}
	}
	return written, err
}
