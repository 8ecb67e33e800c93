package broker

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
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

// listeners holds the listeners of an upstream that Resolve uses.
type listeners struct {
	socket proxy.Endpoint // Address is the socket's path, or "" if no socket is open
	// ports holds the TCP listeners by port number. The key 0 holds the listener for references
	// that do not specify a port.
	ports map[uint16]proxy.Endpoint
	// pass is the password of all TCP listeners that Resolve opens. They share it, so that a
	// reference to the "pass" field is valid for each of them.
	pass string
	// admitAtSocket is the Listener.Admit function of the most recent Unix socket that Listen
	// opened, or nil if there is none.
	admitAtSocket func(net.Conn) (uint32, bool)
}

// passLength returns the length of the password that jobs send to a listener, not including its
// prefix. Some clients check the length of an API key. GitHub clients expect 36 characters after
// "ghp_", and wandb 0.32 expects at least 40 characters in total.
func passLength(prefix string) int { return max(36, 40-len(prefix)) }

// Listen opens a listener for an upstream server and serves it until Close is called. Later calls
// of Resolve return the connection details of this listener.
func (b *Broker) Listen(ctx context.Context, n name.Upstream, l Listener) (Endpoint, error) {
	b.opening.Lock()
	defer b.opening.Unlock()
	u, err := b.open(ctx, n)
	if err != nil {
		return nil, err
	}
	at, err := u.listen(l)
	if err != nil {
		return nil, err
	}
	fields := []string{name.ConnectSocket, name.ConnectSocketURL}
	if port, err := netip.ParseAddrPort(at.Address); err == nil {
		u.ports[0], u.ports[port.Port()], u.pass = at, at, at.Pass
		fields = []string{
			name.ConnectURL, name.ConnectHost, name.ConnectPort, name.ConnectPass, name.ConnectJDBC,
			name.ConnectBasicURL,
		}
	} else {
		u.socket, u.admitAtSocket = at, l.Admit
	}
	details := Endpoint{}
	for _, field := range fields {
		if text := describe(u.protocol(), field, at); text != "" {
			details[field] = text
		}
	}
	return details, nil
}

// Resolve returns the connection detail that ref names, such as a URL. The result stays the same
// until Close, and does not depend on which other references were resolved. If no suitable listener
// exists, Resolve opens one that admits the OS user of this process. It fails if ref.Port is in
// use, or if the upstream's protocol has no such field.
func (b *Broker) Resolve(ctx context.Context, ref name.ConnectReference) (string, error) {
	b.opening.Lock()
	defer b.opening.Unlock()
	u, err := b.open(ctx, ref.Upstream)
	if err != nil {
		return "", err
	}
	if text, ok := b.resolved[ref]; ok {
		return text, nil
	}
	var at proxy.Endpoint
	if ref.Field == name.ConnectSocket || ref.Field == name.ConnectSocketURL {
		at, err = u.openSocket()
	} else {
		at, err = u.openPort(ref.Port)
	}
	if err != nil {
		return "", err
	}
	at.Getenv = b.Getenv
	text := describe(u.protocol(), ref.Field, at)
	if text == "" {
		return "", fmt.Errorf("the protocol of the upstream %s has no field #%s: use #url", u.name, ref.Field)
	}
	b.resolved[ref] = text
	return text, nil
}

// describe returns one connection detail of the listener `at`, such as its URL or port. It returns
// "" if the protocol has no such field.
func describe(p proxy.Protocol, field string, at proxy.Endpoint) string {
	host, port, _ := net.SplitHostPort(at.Address) // fails for a socket, whose fields use neither
	switch field {
	case name.ConnectURL:
		return p.URL(at)
	case name.ConnectHost:
		return host
	case name.ConnectPort:
		return port
	case name.ConnectPass:
		return at.Pass
	case name.ConnectSocket:
		return cmp.Or(at.Dir, at.Address)
	}
	return p.OtherURL(field, at)
}

// openSocket returns the upstream's socket, which it opens if necessary.
func (u *upstream) openSocket() (_ proxy.Endpoint, err error) {
	if u.socket.Address == "" {
		u.socket, err = u.listen(Listener{Open: u.b.privateSocket, Admit: ownUser(runtime.GOOS == "linux")})
	}
	return u.socket, err
}

// openPort returns the listener on a loopback port, and opens it if necessary. Port 0 means any
// free port. The listener admits the OS user of this process. In an agent, it also admits the users
// who may connect to the upstream's Unix socket, because the agent's templates can give them the
// port's address.
func (u *upstream) openPort(port uint16) (proxy.Endpoint, error) {
	if at, ok := u.ports[port]; ok {
		return at, nil
	}
	own, others := ownUser(sockpeer.KnowsLoopback()), u.admitAtSocket
	at, err := u.listen(Listener{Open: loopback(port), Pass: u.pass, Admit: func(conn net.Conn) (uint32, bool) {
		if uid, ok := own(conn); ok || others == nil {
			return uid, ok
		}
		return others(conn)
	}})
	if err != nil && port != 0 {
		return at, fmt.Errorf("%w: a fixed port serves one run at a time, so wait or name another port", err)
	}
	if err == nil {
		u.ports[port], u.pass = at, at.Pass
	}
	return at, err
}

func loopback(port uint16) func(string) (net.Listener, error) {
	return func(string) (net.Listener, error) { return net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)) }
}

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

// ownUser returns an Admit function that allows only the OS user of this process. The `named`
// argument says whether the kernel can identify the peer's user. If it cannot, the function admits
// every connection, and only the listener's password or the permissions of the socket's directory
// restrict access.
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
func (u *upstream) listen(cfg Listener) (at proxy.Endpoint, err error) {
	local := u.protocol().Local()
	l, err := cfg.Open(cmp.Or(local.Socket, "socket"))
	if err != nil {
		return at, fmt.Errorf("listen for %s: %w", u.name, err)
	}
	at.Address = l.Addr().String()
	if _, tcp := l.Addr().(*net.TCPAddr); tcp {
		length := passLength(local.PassPrefix)
		at.Pass = cfg.Pass
		if rest, ok := strings.CutPrefix(at.Pass, local.PassPrefix); !ok || len(rest) != length {
			at.Pass = local.PassPrefix + (rand.Text() + rand.Text())[:length]
		}
	} else if local.Socket != "" {
		// Clients of this protocol are configured with the socket's directory, and append the file
		// name themselves.
		at.Dir = filepath.Dir(at.Address)
	}
	u.b.working.Go(func() { u.accept(l, cfg, at.Pass) })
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
