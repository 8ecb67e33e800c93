//go:build !linux

package logstore

import "os"

// flushedFile syncs after each write.
type flushedFile struct{ *os.File }

func openSynced(path string) (syncedFile, error) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return nil, err
	}
	return flushedFile{f}, nil
}

func (f flushedFile) WriteAt(b []byte, at int64) (int, error) {
	n, err := f.File.WriteAt(b, at)
	if err != nil {
		return n, err
	}
	return n, f.Sync()
}

func allocate(f *os.File, size int64) error { return f.Truncate(size) }
