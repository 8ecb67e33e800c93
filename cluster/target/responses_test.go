package target_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	ber "github.com/go-asn1-ber/asn1-ber"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/ldap"
	"github.com/hizo/hizo/cluster/target/mariadb"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/rabbitmq"
	"github.com/hizo/hizo/cluster/target/redis"
	"github.com/hizo/hizo/crypto/secret"
)

// respondWith starts a server that sends the same bytes on each connection, and returns an attempt
// that targets it. Unless the server speaks first, it waits for a request.
func respondWith(t *testing.T, response string, speaksFirst bool) target.Attempt {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	t.Cleanup(func() { _ = l.Close(); serving.Wait() })
	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			serving.Go(func() {
				defer conn.Close()
				if !speaksFirst {
					_, _ = conn.Read(make([]byte, 1))
				}
				_, _ = io.WriteString(conn, response)
				_, _ = io.Copy(io.Discard, conn)
			})
		}
	})
	login := func(name string) target.Value {
		return target.Value{"username": secret.Copy([]byte(name)), "password": secret.Copy([]byte("password"))}
	}
	return target.Attempt{
		Config: map[string]string{"host": l.Addr().String(), "tls": "disable"},
		Admin:  login("cn=admin"), Old: login("cn=a"), New: login("cn=a"),
	}
}

// ldapRejection returns a BindResponse with the result invalidCredentials. An element that clients
// ignore follows the result, at the given depth.
func ldapRejection(message string, depth int) string {
	text := func(s string) *ber.Packet {
		return ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, s, "")
	}
	join := func(parent *ber.Packet, children ...*ber.Packet) *ber.Packet {
		for _, child := range children {
			parent.AppendChild(child)
		}
		return parent
	}
	extra := text("")
	for range depth - 3 {
		extra = join(ber.NewSequence(""), extra)
	}
	return string(join(ber.NewSequence(""),
		ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagInteger, 1, ""),
		join(ber.Encode(ber.ClassApplication, ber.TypeConstructed, 1, nil, ""),
			ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagEnumerated, 49, ""),
			text(""), text(message), extra)).Bytes())
}

func postgresError(code, message string) string {
	b, _ := (&pgproto3.ErrorResponse{Severity: "FATAL", Code: code, Message: message}).Encode(nil)
	return string(b)
}

// Each server rejects the login with a long message. The target must report that if there is enough
// memory, and the memory limit otherwise.
func TestResponsesReserveMemory(t *testing.T) {
	const size = 15 << 10
	text := strings.Repeat("a,", size/2)
	httpBody := `{"reason":"Login failed","details":"` + text + `"}`
	for kind, c := range map[string]struct {
		to       target.Target
		response string
	}{
		"postgresql": {postgres.New(), postgresError("28P01", text)},
		"mariadb":    {mariadb.New(), string([]byte{3, size >> 8, 0, 0, 0xff, 0x15, 0x04}) + text}, // error 1045
		"ldap":       {ldap.New(), ldapRejection(text, 3)},
		"redis":      {redis.New(), "-WRONGPASS " + strings.Repeat("a ", 2000) + "\r\n"},
		"rabbitmq": {
			rabbitmq.New(), fmt.Sprintf("HTTP/1.1 401 No\r\nContent-Length: %d\r\n\r\n%s", len(httpBody), httpBody),
		},
	} {
		a := respondWith(t, c.response, kind == "mariadb")
		if kind == "rabbitmq" {
			a.Config["accounts"] = "a,b"
		}
		for free, enough := range map[int]bool{4 << 20: true, 96 << 10: false} {
			err := target.Call(t.Context(), kind, "owner", func(ctx context.Context) error {
				if err := target.Reserve(ctx, target.MemoryLimit-free); err != nil {
					t.Fatal(err)
				}
				return c.to.Verify(ctx, a)
			})
			if target.IsRejected(err) != enough || strings.Contains(fmt.Sprint(err), "memory limit") == enough {
				t.Errorf("%s with %d bytes: %v", kind, free, err)
			}
		}
	}
}

func TestEachResponseIsBounded(t *testing.T) {
	kib := func(n int) string { return strings.Repeat("x", n<<10) }
	for name, c := range map[string]struct {
		to             target.Target
		within, beyond string
	}{
		"LDAP size":       {ldap.New(), ldapRejection(kib(255), 3), ldapRejection(kib(256), 3)},
		"LDAP nesting":    {ldap.New(), ldapRejection("", 32), ldapRejection("", 33)},
		"PostgreSQL size": {postgres.New(), postgresError("28P01", kib(127)), postgresError("28P01", kib(128))},
	} {
		for response, read := range map[string]bool{c.within: true, c.beyond: false} {
			err := c.to.Verify(t.Context(), respondWith(t, response, false))
			if err == nil || target.IsRejected(err) != read {
				t.Errorf("%s, %d bytes: %v", name, len(response), err)
			}
		}
	}
}

func TestAnSQLStateHasFiveCharacters(t *testing.T) {
	err := postgres.New().Verify(t.Context(), respondWith(t, postgresError("any text", ""), false))
	if _, ok := errors.AsType[*target.Error](err); !ok || strings.Contains(err.Error(), "any text") {
		t.Errorf("got %v", err)
	}
}
