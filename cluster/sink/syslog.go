package sink

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/hizo/hizo/transport/outbound"
)

// rsyslog closes a connection cleanly in two cases: after it has received a batch, and when it
// rejects the client after the TLS handshake. To tell them apart, the sender waits for
// syslogAdmitWait before it writes, and checks that the connection is still open. After a
// successful check, it skips the wait for the next syslogAdmitFor.
const (
	syslogAdmitWait = 500 * time.Millisecond
	// syslogAdmitFor is how long the sender assumes that the receiver still accepts this client. It
	// must be under one minute, because when a rejection is detected, only the records of the last
	// minute are resent (see ErrLost).
	syslogAdmitFor = 30 * time.Second
)

// syslogSender sends batches to a syslog receiver. It uses one connection per batch, because the
// receiver's clean close of the connection is the only acknowledgment in syslog. It never uses a
// proxy, because a proxy would turn the receiver's TCP reset into a clean close.
type syslogSender struct {
	*endpoint
	failing  bool      // ErrLost has already been returned for the current outage
	admitted time.Time // when the receiver last passed the check that it keeps a new connection open
}

// NewSyslog returns a sender of RFC 5424 messages over TLS (RFC 5425). Its options are url
// (tls://HOST:6514), ca and cert.
func NewSyslog(s Settings) (Sender, error) {
	e, err := newStreamEndpoint(s, "6514")
	if err != nil {
		return nil, err
	}
	return &syslogSender{endpoint: e}, nil
}

func (*syslogSender) Close() error { return nil }

func (s *syslogSender) Send(ctx context.Context, b Batch) error {
	err := s.withConnection(ctx, outbound.Direct, func(conn *tls.Conn) error { return s.write(ctx, conn, b) })
	first := !s.failing
	if s.failing = err != nil; s.failing && first && !b.Test {
		// Earlier batches may be lost too. A receiver that is shutting down closes connections
		// cleanly, even if it has not stored their messages.
		return fmt.Errorf("%w; %w", err, ErrLost)
	}
	return err
}

func (s *syslogSender) write(ctx context.Context, conn *tls.Conn, b Batch) error {
	// Read and discard whatever the receiver sends, such as TLS session tickets. Closing a
	// connection with unread data resets it, and the receiver then drops the last records.
	ended := make(chan error, 1)
	go func() {
		_, err := io.Copy(io.Discard, conn)
		ended <- err
	}()
	if s.failing || time.Since(s.admitted) > syslogAdmitFor {
		select {
		case err := <-ended:
			return cmp.Or(err,
				errors.New("the receiver closes the connection at once; check that it permits the sink's certificate"))
		case <-time.After(syslogAdmitWait):
			s.admitted = time.Now()
		}
	}
	w := bufio.NewWriterSize(outbound.WithWriteTimeout(conn, timeoutOf(ctx)), 16<<10)
	for _, line := range b.Lines() {
		message := syslogMessage(b.Cluster, line)
		fmt.Fprintf(w, "%d %s", len(message), message) // octet counting, RFC 5425 section 4.3; Flush returns the error
	}
	if err := w.Flush(); err != nil {
		return err
	}
	select {
	case err := <-ended:
		return cmp.Or(err, errors.New("the receiver has closed the connection before the end of the batch"))
	default:
	}
	if err := errors.Join(conn.CloseWrite(), conn.SetReadDeadline(time.Now().Add(timeoutOf(ctx)))); err != nil {
		return err
	}
	return <-ended
}

// syslogMessage formats a line as in RFC 5424 section 6, with the facility "log audit" and the
// severity "informational". The host name identifies the cluster and not the node, so that every
// node sends the same bytes. The STRUCTURED-DATA field is unused, because receivers drop it by
// default.
func syslogMessage(cluster string, l Line) []byte {
	return fmt.Appendf(nil, "<110>1 %s hizo-%.8s hizo - audit - %s", l.Time.Format(lineTime), cluster, l.Text)
}

// newStreamEndpoint validates the settings of a syslog or RELP sink. The `port` argument is the
// default for a URL without a port.
func newStreamEndpoint(s Settings, port string) (*endpoint, error) {
	e, err := newEndpoint(s, "tls")
	switch {
	case err != nil:
		return nil, err
	case e.url.RequestURI() != "/":
		return nil, errors.New("option url must be tls://HOST:PORT, without a path")
	case e.token.Len() > 0:
		return nil, fmt.Errorf("%s has no tokens; to log in, give option cert, and its key as the credential",
			s.Sink.Kind)
	}
	e.url.Host = net.JoinHostPort(e.url.Hostname(), cmp.Or(e.url.Port(), port))
	return e, nil
}

// withConnection opens a TLS connection and passes it to the `use` callback. It closes the
// connection when the callback returns or ctx is done.
func (e *endpoint) withConnection(ctx context.Context, route outbound.Route, use func(*tls.Conn) error) error {
	opening, cancel := context.WithTimeout(ctx, timeoutOf(ctx))
	defer cancel()
	raw, err := e.dial(opening, route, e.url.Host)
	if err != nil {
		return err
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { raw.Close() })()
	if tcp, ok := raw.(*net.TCPConn); ok {
		// Use a small send buffer. With the default size, the kernel would accept megabytes of
		// writes even if the receiver has stopped reading.
		if err := tcp.SetWriteBuffer(64 << 10); err != nil {
			return err
		}
	}
	conn := tls.Client(raw, e.tls)
	if err := conn.HandshakeContext(opening); err != nil {
		return fmt.Errorf("TLS handshake with %s: %w", e.url.Host, err)
	}
	if err := use(conn); err != nil {
		return fmt.Errorf("send to %s: %w", e.url.Host, cmp.Or(ctx.Err(), err))
	}
	return nil
}
