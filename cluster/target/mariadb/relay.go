package mariadb

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/transport/outbound"
)

// A relay sits between the MySQL driver and the server, and checks the server's packets before the
// driver parses them. The driver (v1.11.0) allocates memory for whatever sizes the server
// announces, and a failed allocation crashes a Go process. Without the relay, a team that controls
// a database server could crash the Hizo cluster.
//
// The driver has no hook between TLS and its parser. So the relay terminates the server's TLS
// connection, and gives the driver a second TLS connection in memory. Because the driver still sees
// TLS, its login methods work unchanged.
type relay struct {
	addr target.Address

	mu        sync.Mutex
	handshake error // why the TLS handshake with the server failed
}

const (
	maxPacket      = 1 << 20
	columnSize     = 48       // bytes that the driver allocates for each announced column
	maxLoginPacket = 16 << 10 // bounds the RSA key that the driver computes with
)

var errTooLarge = errors.New("the packet or result is too large")

// driverTLS returns the driver's TLS configuration, for its connection to the relay.
func (r *relay) driverTLS() *tls.Config {
	if r.addr.TLS == nil {
		return nil
	}
	return &tls.Config{InsecureSkipVerify: true} //nolint:gosec // the peer is in this process
}

var relayCertificate = sync.OnceValues(func() (tls.Certificate, error) {
	public, private, _ := ed25519.GenerateKey(nil) // crypto/rand does not fail
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, public, private)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, err
})

// dial is the driver's dial function.
func (r *relay) dial(ctx context.Context, network, address string) (net.Conn, error) {
	server, err := r.addr.DialDatabase(ctx, network, address)
	if err != nil {
		return nil, err
	}
	theirs, ours := net.Pipe()
	go func() {
		_ = r.run(ctx, ours, server) // the driver reports the closed connection
		_, _ = server.Close(), ours.Close()
	}()
	return theirs, nil
}

func (r *relay) run(ctx context.Context, driver, server net.Conn) error {
	raw, pipe := server, driver
	if r.addr.TLS != nil {
		stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
		certificate, err := relayCertificate()
		if err == nil {
			err = copyPacket(driver, server, nil) // the greeting
		}
		if err == nil {
			err = copyPacket(server, driver, nil) // the request for TLS
		}
		if stop(); err != nil {
			return err
		}
		secured := tls.Client(server, r.addr.TLS)
		if err := secured.HandshakeContext(ctx); err != nil {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.handshake = err
			return err
		}
		server = secured
		driver = tls.Server(driver, &tls.Config{Certificates: []tls.Certificate{certificate}, SessionTicketsDisabled: true})
	}
	go func() {
		// Write with a deadline. Otherwise a server that stops reading could keep the connection
		// open after the driver has given up.
		for copyPacket(outbound.WithWriteTimeout(server, time.Minute), driver, nil) == nil {
		}
		_, _ = raw.Close(), pipe.Close() // ends the loop below
	}()
	loggedIn := false
	check := func(sequence byte, payload []byte) error {
		// Sequence number 1 marks the first response to a command, so the login is over. From then
		// on, the driver might parse any packet as a column count. Reject packets that could be
		// parsed as a count above 65,535: those that start with 0xfd, and those of more than 8
		// bytes that start with 0xfe. No packet that Hizo needs looks like that.
		loggedIn = loggedIn || sequence == 1
		if !loggedIn && len(payload) > maxLoginPacket ||
			loggedIn && len(payload) > 0 && (payload[0] == 0xfd || payload[0] == 0xfe && len(payload) > 8) {
			return errTooLarge
		}
		if loggedIn && len(payload) > 2 && payload[0] == 0xfc { // a count of up to 65,535
			return target.Reserve(ctx, columnSize*int(binary.LittleEndian.Uint16(payload[1:])))
		}
		return nil
	}
	for {
		if err := copyPacket(driver, server, check); err != nil {
			return err
		}
	}
}

// cause returns the underlying reason why the driver's login failed with err.
func (r *relay) cause(err error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.handshake != nil {
		return r.handshake
	}
	return err
}

// copyPacket copies one packet if the optional check accepts it. A packet has a 3-byte length, a
// sequence number and a payload (MySQL Internals, "MySQL Packets").
func copyPacket(to io.Writer, from io.Reader, check func(sequence byte, payload []byte) error) error {
	var header [4]byte
	if _, err := io.ReadFull(from, header[:]); err != nil {
		return err
	}
	size := int(header[0]) | int(header[1])<<8 | int(header[2])<<16
	if size > maxPacket {
		return errTooLarge
	}
	packet := bytes.NewBuffer(header[:]) // grows only as the payload arrives
	_, err := io.CopyN(packet, from, int64(size))
	if err == nil && check != nil {
		err = check(header[3], packet.Bytes()[len(header):])
	}
	if err == nil {
		_, err = to.Write(packet.Bytes())
	}
	return err
}
