package transport

import (
	"bytes"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// echoBytes sends back each byte that it reads, until the stream ends.
func echoBytes(c net.Conn) {
	b := make([]byte, 1)
	for {
		if _, err := io.ReadFull(c, b); err != nil {
			return
		}
		if _, err := c.Write(b); err != nil {
			return
		}
	}
}

func ask(t *testing.T, c net.Conn, what string) {
	t.Helper()
	if err := c.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Write([]byte("x")); err != nil {
		t.Fatalf("%s: %v", what, err)
	}
	if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

// A stream in Raft's pool still works after the other node restarts, because it reconnects. It does
// not reconnect to a removed member.
func TestPooledStreamsOutliveRestarts(t *testing.T) {
	dir := &members{}
	a, b := listen(t, "a", dir), listen(t, "b", dir)
	streams := make(chan net.Conn, 4)
	serve := func(m *Mux) {
		go func() {
			for {
				c, err := m.Raft().Accept()
				if err != nil {
					return
				}
				streams <- c
				go echoBytes(c)
			}
		}()
	}
	serve(b)
	conn, err := a.Raft().Dial("b", 10*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ask(t, conn, "at first")
	ask(t, conn, "again")
	first := <-streams
	for range 2 {
		_ = b.Close()
		ended(t, "the old stream", first)
		b = listen(t, "b", dir) // b restarts with another key and address
		serve(b)
		ask(t, conn, "after a restart")
		first = <-streams
	}
	if len(streams) != 0 {
		t.Error("a stream was dialed that nobody needed")
	}
	_ = b.Close()
	ended(t, "the last stream", first)
	dir.remove("b")
	if _, err := conn.Write([]byte("x")); err == nil {
		t.Error("a stream to a member that was removed was redialed")
	}
}

// On a slow link, the deadline of a large request is extended beyond Raft's own timeout.
func TestLargeRequestsGetMoreTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1 << 20
		near, far := net.Pipe()
		defer near.Close()
		defer far.Close()
		go func() { // simulate a 128 kbit/s link whose buffers accept all bytes immediately
			if _, err := io.ReadFull(far, make([]byte, size)); err != nil {
				return
			}
			time.Sleep(size * time.Second / (128e3 / 8))
			_, _ = far.Write([]byte("x"))
		}()
		conn := newPooled(near, nil)
		if err := conn.SetDeadline(time.Now().Add(2 * time.Second)); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Write(make([]byte, size)); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			t.Errorf("the response after the bytes had arrived: %v", err)
		}
	})
}

// impatientLayer dials streams on which writes succeed and reads time out at once.
type impatientLayer struct{ raft.StreamLayer }

func (l impatientLayer) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := l.StreamLayer.Dial(to, timeout)
	return impatientConn{conn}, err
}

type impatientConn struct{ net.Conn }

func (c impatientConn) SetDeadline(time.Time) error { return c.SetReadDeadline(time.Unix(1, 0)) }

// While no new stream can be opened, a member is paused until requests have timed out on all its
// streams. Afterward every stream works again, and no request gets another request's response.
func TestPausedMemberKeepsItsStreams(t *testing.T) {
	t.Parallel()
	dir := &members{}
	a, b := listen(t, "a", dir), listen(t, "b", dir)
	open := func(layer raft.StreamLayer) *raft.NetworkTransport {
		return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: layer, MaxRPCsInFlight: 1, MaxPool: 3, Timeout: time.Minute,
		})
	}
	impatient, patient, follower := open(impatientLayer{a.Raft()}), open(a.Raft()), open(b.Raft())
	defer impatient.Close()
	defer patient.Close()
	defer follower.Close()
	for range warmStreams {
		a.Warm(t.Context(), []string{"b"})
	}
	dir.put(Peer{ID: "b", Addr: "127.0.0.1:1", Key: b.Key()})

	for _, request := range []func() error{
		func() error {
			return impatient.AppendEntries("b", "b", &raft.AppendEntriesRequest{}, nil)
		},
		func() error {
			return impatient.InstallSnapshot("b", "b", &raft.InstallSnapshotRequest{Size: 4}, nil,
				bytes.NewReader([]byte("data")))
		},
	} {
		if request() == nil {
			t.Fatal("a paused member responded")
		}
	}
	if _, err := a.Raft().Dial("b", time.Minute); err == nil {
		t.Fatal("a stream was reused before its late response")
	}
	for range warmStreams {
		if rpc := <-follower.Consumer(); rpc.Reader != nil {
			_, _ = io.Copy(io.Discard, rpc.Reader)
			rpc.Respond(nil, io.ErrUnexpectedEOF)
		} else {
			rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: raft.RPCHeader{ID: []byte("b")}, Term: 1}, nil)
		}
	}

	// Hold the new requests until all have arrived, so that each needs its own stream.
	var wg sync.WaitGroup
	for term := range uint64(warmStreams) {
		wg.Go(func() {
			var resp raft.RequestVoteResponse
			for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); {
				if patient.RequestVote("b", "b", &raft.RequestVoteRequest{Term: 7 + term}, &resp) == nil {
					break
				}
			}
			if resp.Term != 7+term {
				t.Errorf("the response has term %d, want %d", resp.Term, 7+term)
			}
		})
	}
	go func() {
		for _, rpc := range []raft.RPC{<-follower.Consumer(), <-follower.Consumer()} {
			rpc.Respond(&raft.RequestVoteResponse{Term: rpc.Command.(*raft.RequestVoteRequest).Term}, nil)
		}
	}()
	wg.Wait()
}
