package api

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"testing/synctest"
)

func TestBatchedWritesArriveInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got, want bytes.Buffer
		w := io.MultiWriter(&batchWriter{to: &got}, &want)
		for i, size := range []int{1, 100, batchSize, 0, 3 * batchSize, 7} {
			if _, err := w.Write(bytes.Repeat([]byte{byte(i)}, size)); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		if !bytes.Equal(got.Bytes(), want.Bytes()) {
			t.Errorf("%d bytes arrived, which are not the %d that were written", got.Len(), want.Len())
		}
	})
}

func TestBatchedWritesReportAClosedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := io.Pipe()
		_ = client.Close()
		w := &batchWriter{to: server}
		_, _ = w.Write([]byte("first"))
		synctest.Wait()
		if _, err := w.Write([]byte("second")); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("got %v, want the error of the first write", err)
		}
	})
}
