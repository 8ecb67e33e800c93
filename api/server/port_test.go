package server

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"
)

func TestHTTPKeepsItsDeadlineWhenGRPCClearsIt(t *testing.T) {
	near, far := net.Pipe()
	defer near.Close()
	go func() { _, _ = far.Write([]byte{1}) }()
	conn := &clientConn{Conn: near, http: true}
	if err := errors.Join(conn.SetReadDeadline(time.Unix(1, 0)), conn.SetDeadline(time.Time{})); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a read after the deadline: %v", err)
	}
}
