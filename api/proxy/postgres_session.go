package proxy

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/hizo/hizo/transport/outbound"
)

// pgSession is an authenticated connection between a job and the PostgreSQL server. The proxy reads
// only the type and length of each message, to detect when the session is idle.
type pgSession struct {
	server *pgconn.HijackedConn

	mu       sync.Mutex
	up, down pgFrames
	recent   [2]byte // message types of the job's last two requests
	awaited  int     // number of ReadyForQuery messages that the server has yet to send
	unsynced bool    // the job has begun an extended query and sent no Sync yet
	status   byte    // transaction status of the last ReadyForQuery; 'I' outside a transaction
	active   bool    // a message was forwarded since the retire method last ran
	writing  bool    // a write to the job is in progress
	retired  bool    // the session no longer forwards messages
}

// pgFrames tracks message boundaries in one direction.
type pgFrames struct {
	head [5]byte // message header: type and length
	have int     // header bytes read so far; 0 between messages
	rest int64   // remaining bytes of the message body
}

// scan advances over b. For each message that ends in b, it calls the callback with the message's
// type and last byte.
func (f *pgFrames) scan(b []byte, done func(kind, last byte)) {
	for at := 0; at < len(b); {
		if f.have < len(f.head) {
			n := copy(f.head[f.have:], b[at:])
			if at, f.have = at+n, f.have+n; f.have < len(f.head) {
				return
			}
			f.rest = max(0, int64(binary.BigEndian.Uint32(f.head[1:]))-4)
		}
		n := min(f.rest, int64(len(b)-at))
		if at, f.rest = at+int(n), f.rest-n; f.rest == 0 {
			f.have = 0
			done(f.head[0], b[at-1])
		}
	}
}

func (s *pgSession) toServer(write func([]byte) (int, error), b []byte) (more bool, err error) {
	s.mu.Lock()
	if s.retired {
		s.mu.Unlock()
		return false, net.ErrClosed
	}
	s.active = true
	s.up.scan(b, func(kind, _ byte) {
		switch kind {
		case 'Q', 'S', 'F': // Query, Sync, FunctionCall
			s.awaited, s.unsynced = s.awaited+1, false
		case 'P', 'B', 'E', 'D', 'C':
			s.unsynced = true
		// CopyDone ('c') or CopyFail ('f') ends a COPY. If the client started the COPY with Execute
		// and Sync, the server has ignored that Sync and will not send ReadyForQuery for it. Stop
		// waiting for that response.
		case 'c', 'f':
			if s.recent == [2]byte{'E', 'S'} {
				s.awaited, s.unsynced = max(0, s.awaited-1), true
			}
		default:
			return
		}
		s.recent = [2]byte{s.recent[1], kind}
	})
	s.mu.Unlock()
	// Ignore a write error. The goroutine that reads from the server forwards the server's last
	// messages to the job, and then closes the session.
	_, _ = write(b)
	return s.up.have > 0 || s.up.head[0] == 'd', nil
}

func (s *pgSession) toJob(conn net.Conn, b []byte) (more bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retired {
		return false, net.ErrClosed
	}
	s.down.scan(b, func(kind, last byte) {
		if kind == 'Z' {
			s.awaited, s.status, s.active = max(0, s.awaited-1), last, true
		}
	})
	s.writing = true
	s.mu.Unlock()
	_, err = conn.Write(b)
	s.mu.Lock()
	s.writing = false
	return s.down.have > 0 || s.down.head[0] == 'D' || s.down.head[0] == 'd', err
}

// retire stops forwarding in both directions if the session has been idle since the previous call
// to retire. It reports whether forwarding was stopped.
func (s *pgSession) retire() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retired = !s.active && !s.writing && !s.unsynced && s.awaited == 0 && s.status == 'I' &&
		s.up.have+s.down.have == 0
	s.active = false
	return s.retired
}

func (s *pgSession) relayTraffic(ctx context.Context, conn net.Conn, drain <-chan struct{}, idleAfter time.Duration) {
	read, write := s.server.Conn.Read, s.server.Conn.Write
	if above, ok := s.server.Conn.(*tls.Conn); ok {
		if below, ok := above.NetConn().(*readAhead); ok {
			read = func(b []byte) (int, error) { return below.readAvailable(above, b) }
			write = func(b []byte) (int, error) { return below.writeThrough(above, b) }
		}
	}
	ctx, end := context.WithCancel(ctx)
	defer end()
	var both sync.WaitGroup
	both.Go(func() { defer end(); relay(conn.Read, func(b []byte) (bool, error) { return s.toServer(write, b) }) })
	both.Go(func() {
		defer end()
		relay(read, withBatching(func(b []byte) (bool, error) { return s.toJob(conn, b) }))
	})
	var look <-chan time.Time
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-drain:
			s.mu.Lock()
			s.active = false
			s.mu.Unlock()
			drain, look = nil, time.After(idleAfter)
		case <-look:
			if look = time.After(idleAfter); s.retire() {
				pgFatal(conn, "57P01", "terminating connection because its credential is being retired: connect again")
				_ = s.server.Conn.SetWriteDeadline(time.Now().Add(time.Second)) // the server may have stopped reading
				// without Terminate, the server would log the disconnect as an error
				_ = pgSend(s.server.Conn, &pgproto3.Terminate{})
				end()
			}
		}
	}
	_ = conn.Close()
	_ = s.server.Conn.Close()
	both.Wait()
	// Cancel the running query. Otherwise the server would notice the closed connection only after
	// the query had finished.
	if s.awaited > 0 || s.unsynced {
		s.cancel(2 * time.Second)
	}
}

// cancel asks the server to cancel the running query. It opens a new connection with the same TLS
// settings as the session. The protocol reports neither success nor failure.
func (s *pgSession) cancel(timeout time.Duration) {
	ctx, stop := context.WithTimeout(context.Background(), timeout)
	defer stop()
	conn, err := outbound.Redial(ctx, s.server.Conn.RemoteAddr())
	if err != nil {
		return
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(timeout))
	var resp [1]byte
	if s.server.TLSConfig != nil {
		_ = pgSend(conn, &pgproto3.SSLRequest{}) // if the send fails, the following read fails too
		if _, err := io.ReadFull(conn, resp[:]); err != nil || resp[0] != 'S' {
			return
		}
		conn = tls.Client(conn, s.server.TLSConfig)
	}
	if pgSend(conn, &pgproto3.CancelRequest{ProcessID: s.server.PID, SecretKey: s.server.SecretKey}) == nil {
		// Wait until the server closes the connection. Otherwise the cancel request might be
		// processed late, and cancel the job's next query instead.
		_, _ = conn.Read(resp[:])
	}
}
