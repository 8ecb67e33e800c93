package broker

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/proxy"
	"github.com/hizo/hizo/cmd/hizo/internal/sockpeer"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Listener configures where jobs connect to an upstream, and which users are allowed.
type Listener struct {
	// Open opens a loopback port or a Unix socket. Its argument is the socket file name that
	// clients of the protocol expect.
	Open func(socket string) (net.Listener, error)
	// Admit returns the user of a connection, and reports whether that user is allowed.
	Admit func(net.Conn) (uid uint32, ok bool)
	// Pass is the password that jobs used with an earlier listener on the same port. If it is
	// well-formed, the new listener reuses it, so that running jobs can still connect.
	Pass string
}

// Endpoint holds the connection details of a listener, such as its URL and password. The keys are
// constants such as name.ConnectURL.
type Endpoint map[string]string

// passLength is the length of the password that jobs send to a listener, without its prefix. Some
// clients, such as GitHub's, check the length of an API key and expect 36 characters.
const passLength = 36

// Listen opens a listener for an upstream server and serves it until Close is called. Later calls
// of Resolve return the connection details of this listener.
func (b *Broker) Listen(ctx context.Context, n name.Upstream, l Listener) (Endpoint, error) {
	b.opening.Lock()
	defer b.opening.Unlock()
	u, err := b.open(ctx, n)
	if err != nil {
		return nil, err
	}
	return u.listen(l)
}

// Resolve returns the connection detail that ref names, such as a URL. The result does not change
// until Close. If no suitable listener exists, Resolve opens one for the user of this process.
func (b *Broker) Resolve(ctx context.Context, ref name.ConnectReference) (string, error) {
	b.opening.Lock()
	defer b.opening.Unlock()
	u, err := b.open(ctx, ref.Upstream)
	if err != nil {
		return "", err
	}
	text := cmp.Or(b.resolved[ref], u.unix[ref.Field], u.tcp[ref.Field])
	if text == "" {
		var at Endpoint
		if ref.Field == name.ConnectSocket ||
			ref.Field == name.ConnectURL && runtime.GOOS == "linux" && u.protocol().Local().Socket != "" {
			at, err = u.listen(Listener{Open: b.privateSocket, Admit: ownUser(runtime.GOOS == "linux")})
		}
		// fall back to TCP if no Unix socket was opened, unless the caller asked for a socket
		if at == nil && ref.Field != name.ConnectSocket {
			at, err = u.listen(Listener{Open: freePort, Admit: ownUser(sockpeer.KnowsLoopback())})
		}
		text = at[ref.Field]
	}
	b.resolved[ref] = text
	return text, err
}

func freePort(string) (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") }

func (b *Broker) privateSocket(socket string) (net.Listener, error) {
	dir, err := b.cfg.Dir()
	if err == nil {
		dir, err = os.MkdirTemp(dir, "") // use a random name: the upstream's name may be too long for a socket path
	}
	if err != nil {
		return nil, err
	}
	return net.Listen("unix", filepath.Join(dir, socket))
}

// ownUser returns an Admit function that allows only the user of this process. If `named` is false,
// the kernel cannot identify the peer's user, and every connection is admitted. Access then depends
// on the listener's password or on the permissions of the socket's directory.
func ownUser(named bool) func(net.Conn) (uint32, bool) {
	return func(conn net.Conn) (uint32, bool) {
		uid, err := sockpeer.UID(conn)
		return uid, !named || err == nil && int(uid) == os.Geteuid()
	}
}

func (u *upstream) protocol() proxy.Protocol {
	u.b.mu.Lock()
	defer u.b.mu.Unlock()
	return u.route
}

// listen starts a listener. The caller must hold b.opening.
func (u *upstream) listen(cfg Listener) (at Endpoint, err error) {
	p := u.protocol()
	local := p.Local()
	l, err := cfg.Open(cmp.Or(local.Socket, "socket"))
	if err != nil {
		return nil, fmt.Errorf("listen for %s: %w", u.name, err)
	}
	address := l.Addr().String()
	if tcp, ok := l.Addr().(*net.TCPAddr); ok {
		pass := cfg.Pass
		if rest, ok := strings.CutPrefix(pass, local.PassPrefix); !ok || len(rest) != passLength {
			pass = local.PassPrefix + (rand.Text() + rand.Text())[:passLength]
		}
		at = Endpoint{
			name.ConnectURL:  p.URL(proxy.Endpoint{Address: address, Pass: pass}),
			name.ConnectHost: tcp.IP.String(), name.ConnectPort: fmt.Sprint(tcp.Port), name.ConnectPass: pass,
		}
		u.tcp = at
	} else {
		at = Endpoint{name.ConnectSocket: address}
		// clients of this protocol expect the socket's directory, and append the file name
		// themselves
		if dir := filepath.Dir(address); local.Socket != "" {
			at = Endpoint{name.ConnectSocket: dir, name.ConnectURL: p.URL(proxy.Endpoint{Dir: dir})}
		}
		u.unix = at
	}
	u.b.working.Go(func() { u.accept(l, cfg, at[name.ConnectPass]) })
	return at, nil
}

func (u *upstream) accept(l net.Listener, cfg Listener, pass string) {
	defer l.Close()
	context.AfterFunc(u.b.baseCtx, func() { l.Close() })
	var mu sync.Mutex
	open := map[uint32]int{} // number of open connections by user ID
	count := func(uid uint32, n int) int {
		mu.Lock()
		defer mu.Unlock()
		open[uid] += n
		return open[uid]
	}
	for u.b.baseCtx.Err() == nil {
		conn, err := l.Accept()
		if err != nil {
			u.reportFailure(err) // Accept failed, for example because too many files are open
			values.Sleep(u.b.baseCtx, retryFirst)
			continue
		}
		switch uid, ok := cfg.Admit(conn); {
		case !ok:
			conn.Close()
			u.reportFailure(errors.New("its user is not allowed at this listener"))
		case count(uid, 0) >= u.b.cfg.maxOfUser:
			conn.Close()
			u.reportFailure(fmt.Errorf("user %d has %d connections already", uid, u.b.cfg.maxOfUser))
		default:
			count(uid, 1)
			u.b.working.Go(func() {
				defer count(uid, -1)
				u.serve(conn, pass)
			})
		}
	}
}
