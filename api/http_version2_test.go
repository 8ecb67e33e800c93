package api

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
)

func TestBatchedWritesArriveInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		var got, want bytes.Buffer
		go func() { _, _ = got.ReadFrom(client) }()
		conn := newBatchConn(t.Context(), server)
		defer conn.Close()
		for i, size := range []int{1, 100, batchSize, 0, 3 * batchSize, 7} {
			if _, err := io.MultiWriter(conn, &want).Write(bytes.Repeat([]byte{byte(i + 1)}, size)); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		if !bytes.Equal(got.Bytes(), want.Bytes()) {
			t.Errorf("%d bytes arrived, which are not the %d that were written", got.Len(), want.Len())
		}
		if kept := conn.pending[:cap(conn.pending)]; len(bytes.Trim(kept, "\x00")) > 0 {
			t.Errorf("the buffer keeps %q", kept)
		}
	})
}

func TestBatchedWritesReportAClosedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		_ = client.Close()
		conn := newBatchConn(t.Context(), server)
		_, _ = conn.Write([]byte("first"))
		synctest.Wait()
		if _, err := conn.Write([]byte("second")); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("got %v, want the error of the first write", err)
		}
	})
}

func TestBatchedWritesGiveUpOnAClientThatReadsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, server := net.Pipe()
		if _, err := newBatchConn(t.Context(), server).Write(make([]byte, batchSize)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("got %v, want the end of the deadline", err)
		}
	})
}
