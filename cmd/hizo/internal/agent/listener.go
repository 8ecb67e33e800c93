package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"net"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"
)

// openSocket listens at path. It replaces a stale socket, but fails if a process is still listening
// on it.
func openSocket(path string, otherUsers bool) (net.Listener, error) {
	if conn, err := net.Dial("unix", path); err == nil {
		conn.Close()
		return nil, fmt.Errorf("socket %s: another process listens there", path)
	}
	if st, err := os.Lstat(path); err == nil && st.Mode()&fs.ModeSocket != 0 {
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}
	umask := syscall.Umask(0o177) // so that other users cannot connect before the mode is set
	l, err := net.Listen("unix", path)
	syscall.Umask(umask)
	if err != nil {
		return nil, fmt.Errorf("socket: %w", err)
	}
	// If other users are allowed, let everyone connect to the socket. The agent then controls
	// access by checking the peer's user ID.
	mode := os.FileMode(0o600)
	if otherUsers {
		mode = 0o666
	}
	if err := chmodNoFollow(path, mode); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

func newServer(handler http.Handler, log *slog.Logger) *http.Server {
	return &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if len(r.TransferEncoding) > 0 || r.ProtoMinor == 0 { // guard against request smuggling (RFC 9112, section 6.1)
				w.Header().Set("Connection", "close")
			}
			handler.ServeHTTP(w, r)
		}),
		ReadHeaderTimeout: headerTimeout, WriteTimeout: maxWait +
			writeTimeout, IdleTimeout: time.Minute, MaxHeaderBytes: maxHeader,
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelWarn),
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			if c, ok := conn.(*peerConn); ok && c.uid != unknownUID {
				return context.WithValue(ctx, peerKey{}, c)
			}
			return ctx // a peer whose user is unknown gets no access
		},
	}
}

func serve(server *http.Server, l *limitListener, log *slog.Logger) {
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		log.Error("the socket is closed", slog.Any("error", err))
	}
}

// peerKey is the context key of a request's connection.
type peerKey struct{}

// peerOf returns the connection of a request, or nil if its user is not allowed.
func peerOf(r *http.Request) *peerConn {
	peer, _ := r.Context().Value(peerKey{}).(*peerConn)
	return peer
}

// limitListener is a listener that limits the open connections per user.
type limitListener struct {
	net.Listener
	limit func(uid uint32) int
	user  func(net.Conn) uint32

	mu   sync.Mutex
	open map[uint32]int // number of open connections by user ID
}

func newLimitListener(l net.Listener, user func(net.Conn) uint32, each func(uid uint32) int) *limitListener {
	return &limitListener{Listener: l, limit: each, user: user, open: map[uint32]int{}}
}

func (b *limitListener) Accept() (net.Conn, error) {
	for {
		conn, err := b.Listener.Accept()
		if err != nil {
			return nil, err
		}
		uid := b.user(conn)
		if b.acquire(uid) {
			return &peerConn{Conn: conn, uid: uid, done: sync.OnceFunc(func() { b.release(uid) })}, nil
		}
		_ = conn.Close()
	}
}

func (b *limitListener) acquire(uid uint32) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open[uid] >= b.limit(uid) {
		return false
	}
	b.open[uid]++
	return true
}

func (b *limitListener) release(uid uint32) {
	b.mu.Lock()
	if b.open[uid]--; b.open[uid] == 0 {
		delete(b.open, uid)
	}
	b.mu.Unlock()
}

// unknownUID is the placeholder ID for all unknown or disallowed users. It equals (uid_t)-1, which
// no real user can have.
const unknownUID = math.MaxUint32

// peerConn is a connection accepted by a limitListener. It counts toward its user's connection
// limit until it is closed.
type peerConn struct {
	net.Conn
	uid  uint32
	done func()
}

func (c *peerConn) Close() error {
	defer c.done()
	return c.Conn.Close()
}
