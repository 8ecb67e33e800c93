package postgres

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/text/secure/precis"

	"github.com/hizo/hizo/crypto/secret"
)

// PostgreSQL accepts a SCRAM-SHA-256 verifier (RFC 5802, RFC 7677) in place of a password. Hizo
// sends only the verifier, so the server's log contains nothing that is enough to log in.
//
// The verifier's salt encodes which rotation attempt set the password. The salt is used because
// writing it needs no privilege, it changes atomically with the password, and anyone who starts a
// login can read it. When logged in as an administrator, Hizo also stores this information in the
// role's SQL comment (note.go).
//
// The salt has three parts:
//   - the first 12 bytes of the attempt's ID (a UUIDv7, so 6 bytes of time and 42 random bits)
//   - one byte for the attempt's state (see the `mark` type)
//   - a checksum: the first 3 bytes of the SHA-256 of a fixed label and the preceding 13 bytes

// Limits of the PBKDF2 iteration count. The minimum is PostgreSQL's default. The maximum is the
// highest count that the driver accepts during a login.
const minIterations, maxIterations = 4096, 10_000_000

// scramSalt holds the public parameters of a verifier.
type scramSalt struct {
	bytes      []byte
	iterations int
}

// iterations returns the PBKDF2 iteration count for new passwords. It is the server's
// scram_iterations setting (reported since PostgreSQL 16), clamped to [minIterations,
// maxIterations].
func (p *session) iterations() int {
	n, _ := strconv.Atoi(p.conn.ParameterStatus("scram_iterations"))
	return min(max(n, minIterations), maxIterations)
}

// mark records what a rotation last did to a role's password. The mark is encoded in the password's
// salt.
type mark byte

const (
	markNone    mark = 0   // the password was not set by a rotation
	markApplied mark = 'a' // the password is the attempt's new value
	markUndone  mark = 'u' // the attempt was rolled back; the password is the previous one, or a random one
	markRetired mark = 'r' // the role was retired, and has a random password
)

const saltIDLen = 12

// markedSalt returns a SCRAM salt that encodes a rotation attempt's ID and the given mark.
func markedSalt(id [16]byte, m mark) []byte {
	salt := append(bytes.Clone(id[:saltIDLen]), byte(m))
	sum := sha256.Sum256(append([]byte("hizo/scram-salt/1"), salt...))
	return append(salt, sum[:3]...)
}

// readSalt decodes a salt that markedSalt created. It returns markNone for any other salt.
func readSalt(salt []byte) (id [saltIDLen]byte, m mark) {
	if len(salt) != 16 {
		return id, markNone
	}
	var full [16]byte
	copy(full[:], salt[:saltIDLen])
	if m = mark(salt[saltIDLen]); !bytes.Equal(salt, markedSalt(full, m)) {
		return id, markNone
	}
	return [saltIDLen]byte(salt), m
}

// verifier returns the SCRAM verifier that PostgreSQL stores for a password
// (pg_authid.rolpassword).
func verifier(password secret.Bytes, salt scramSalt) (string, error) {
	iterations := min(max(salt.iterations, 1), maxIterations)
	text := string(password.Reveal())
	// Normalize the password with SASLprep (RFC 4013). If that fails, use the password unmodified,
	// as PostgreSQL and pgx do.
	if prepared, err := precis.OpaqueString.String(text); err == nil {
		text = prepared
	}
	salted, err := pbkdf2.Key(sha256.New, text, salt.bytes, iterations, sha256.Size)
	if err != nil {
		return "", err
	}
	client := mac(salted, "Client Key")
	stored := sha256.Sum256(client)
	encode := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, encode(salt.bytes), encode(stored[:]),
		encode(mac(salted, "Server Key"))), nil
}

func mac(key []byte, text string) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}

var (
	errNotScram = errors.New("the server does not ask this role for a SCRAM password")
	errNoTLS    = errors.New("the server does not speak TLS")
)

// salt opens a new connection and returns the salt of a role's password (see saltOf).
func (s server) salt(ctx context.Context, role string) (salt scramSalt, err error) {
	conn, err := s.DialDatabase(ctx, "tcp", s.String())
	if err != nil {
		return salt, err
	}
	defer func() { _ = conn.Close() }()
	return saltOf(ctx, conn, s.TLS, role, s.database)
}

// saltOf returns the salt of a role's password. It starts a login, and stops once the server has
// sent the salt. For a role without a password, the server returns a fake salt. A role with an MD5
// password has no salt. If the server rejects the login, the error is a *pgconn.PgError.
func saltOf(ctx context.Context, conn net.Conn, config *tls.Config, role, database string) (salt scramSalt, err error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() }) // closing conn unblocks the reads and writes below
	defer stop()
	if config != nil {
		if _, err := conn.Write([]byte{0, 0, 0, 8, 4, 210, 22, 47}); err != nil { // SSLRequest message
			return salt, err
		}
		var response [1]byte
		if _, err := io.ReadFull(conn, response[:]); err != nil {
			return salt, err
		}
		if response[0] != 'S' {
			return salt, errNoTLS
		}
		secured := tls.Client(conn, config)
		if err := secured.HandshakeContext(ctx); err != nil {
			return salt, err
		}
		conn = secured
	}
	nonce := rand.Text()
	front := pgproto3.NewFrontend(conn, conn)
	front.SetMaxBodyLen(maxMessageBytes)
	front.Send(&pgproto3.StartupMessage{
		ProtocolVersion: pgproto3.ProtocolVersion30,
		Parameters:      map[string]string{"user": role, "database": database},
	})
	if err := front.Flush(); err != nil {
		return salt, err
	}
	if m, err := front.Receive(); err != nil {
		return salt, err
	} else if rejection, ok := m.(*pgproto3.ErrorResponse); ok {
		return salt, pgconn.ErrorResponseToPgError(rejection)
	} else if _, ok := m.(*pgproto3.AuthenticationMD5Password); ok {
		return salt, nil
	} else if sasl, ok := m.(*pgproto3.AuthenticationSASL); !ok ||
		!strings.Contains(strings.Join(sasl.AuthMechanisms, " "), "SCRAM-SHA-256") {
		return salt, errNotScram
	}
	front.Send(&pgproto3.SASLInitialResponse{AuthMechanism: "SCRAM-SHA-256", Data: []byte("n,,n=,r=" + nonce)})
	if err := front.Flush(); err != nil {
		return salt, err
	}
	m, err := front.Receive()
	if err != nil {
		return salt, err
	}
	first, ok := m.(*pgproto3.AuthenticationSASLContinue)
	if !ok {
		return salt, errNotScram
	}
	for attribute := range strings.SplitSeq(string(first.Data), ",") {
		if text, ok := strings.CutPrefix(attribute, "s="); ok {
			salt.bytes, err = base64.StdEncoding.DecodeString(text)
		} else if text, ok := strings.CutPrefix(attribute, "i="); ok {
			n, _ := strconv.Atoi(text)
			salt.iterations = min(n, maxIterations)
		}
	}
	if err != nil || salt.bytes == nil || salt.iterations < 1 {
		return scramSalt{}, errNotScram
	}
	return salt, nil
}
