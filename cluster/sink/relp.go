package sink

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hizo/hizo/transport/outbound"
)

const (
	relpWindow      = 500  // maximum number of commands in flight; their responses must fit in the socket buffer
	relpMaxResponse = 4096 // bytes
	relpOffer       = "relp_version=0\nrelp_software=hizo\ncommands=syslog"
)

var errNotRELP = errors.New("the response is not RELP; check the port")

type relpSender struct{ *endpoint }

// NewRELP returns a sender for rsyslog's Reliable Event Logging Protocol over TLS, which
// acknowledges each message. Its options are url (tls://HOST:2514), ca and cert.
func NewRELP(s Settings) (Sender, error) {
	e, err := newStreamEndpoint(s, "2514")
	if err != nil {
		return nil, err
	}
	return relpSender{e}, nil
}

func (relpSender) Close() error { return nil }

func (s relpSender) Send(ctx context.Context, b Batch) error {
	return s.withConnection(ctx, outbound.OtherTLS, func(conn *tls.Conn) error {
		session := relpSession{conn: conn, in: bufio.NewReader(conn), timeout: timeoutOf(ctx)}
		if err := session.call("open", []byte(relpOffer)); err != nil {
			// Do not wrap err, which may be ErrRejected. To the engine, ErrRejected means that the
			// receiver rejected a record, but here it rejected the session.
			return fmt.Errorf("open a RELP session: %s", err.Error())
		}
		for window := range slices.Chunk(b.Lines(), relpWindow) {
			var messages [][]byte
			for _, line := range window {
				messages = append(messages, syslogMessage(b.Cluster, line))
			}
			if err := session.call("syslog", messages...); err != nil {
				return err
			}
		}
		// The receiver has acknowledged all records, so errors can be ignored from here on. The
		// session is closed cleanly only so that the receiver does not log an error.
		_ = session.call("close", nil)
		_ = conn.CloseWrite()
		return nil
	})
}

// relpSession exchanges frames of this form (doc/relp.html in librelp):
//
//	NUMBER SP COMMAND SP LENGTH [SP DATA] LF
type relpSession struct {
	conn    *tls.Conn
	in      *bufio.Reader
	timeout time.Duration // for each write and each response
	last    int           // transaction number of the last command sent
}

// call sends the command once for each element of data, and waits for all responses, which may
// arrive in any order.
func (s *relpSession) call(command string, data ...[]byte) error {
	var out []byte
	waiting := map[int]bool{}
	for _, d := range data {
		s.last++
		waiting[s.last] = true
		if out = fmt.Appendf(out, "%d %s %d", s.last, command, len(d)); len(d) > 0 {
			out = append(append(out, ' '), d...)
		}
		out = append(out, '\n')
	}
	for part := range slices.Chunk(out, 64<<10) {
		if _, err := outbound.WithWriteTimeout(s.conn, s.timeout).Write(part); err != nil {
			return err
		}
	}
	for len(waiting) > 0 {
		number, response, err := s.response()
		switch {
		case err != nil:
			return err
		case !waiting[number]:
			return errNotRELP
		case !bytes.HasPrefix(response, []byte("200")):
			return ErrRejected
		}
		delete(waiting, number)
	}
	return nil
}

func (s *relpSession) response() (number int, data []byte, err error) {
	if err := s.conn.SetReadDeadline(time.Now().Add(s.timeout)); err != nil {
		return 0, nil, err
	}
	if _, err := s.in.Peek(1); err != nil {
		return 0, nil, fmt.Errorf("no response: %w", err)
	}
	var command string
	var length int
	_, err = fmt.Fscanf(s.in, "%9d %32s %9d", &number, &command, &length)
	switch {
	case command == "serverclose":
		return 0, nil, errors.New("the receiver has closed the session")
	case err != nil || command != "rsp" || length < 0 || length > relpMaxResponse:
		return 0, nil, errNotRELP
	}
	data = make([]byte, min(length, 1)+length+1)
	if _, err := io.ReadFull(s.in, data); err != nil {
		return 0, nil, err
	}
	if data[len(data)-1] != '\n' {
		return 0, nil, errNotRELP
	}
	return number, data[1:], nil
}
