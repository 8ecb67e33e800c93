package flood

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/google/uuid"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/hizov1"
)

// Attack is what an Attacker does with each of its connections.
type Attack struct {
	Name   string
	Rate   int    // new connections per second
	frames []byte // HTTP/2 frames to send after the TLS handshake; if nil, only a TLS ClientHello is sent
}

// Attacks returns all attacks.
func Attacks() []Attack {
	return []Attack{
		{"silent-calls", 60, silentCalls()},   // 6,000 calls a second
		{"half-messages", 20, halfMessages()}, // 1,000 calls and 16 MB a second
		{"handshakes", 600, nil},
		{"false-logins", 60, falseLogins()}, // 1,200 attempts a second
	}
}

// silentCalls returns the frames of gRPC calls that send headers but no message. It uses one method
// from each class of calls that has its own concurrency limit.
func silentCalls() []byte {
	c := newCalls()
	for range 25 {
		c.begin(hizov1.AuthService_Login_FullMethodName)
		c.begin(hizov1.SecretService_Reveal_FullMethodName)
		c.begin(hizov1.ClusterService_Unseal_FullMethodName)
		c.begin(grpc_health_v1.Health_Check_FullMethodName)
	}
	return c.out
}

// halfMessages returns the frames of gRPC calls that announce a message of 32 KiB to 1 MiB, but
// send only 16 KB of it.
func halfMessages() []byte {
	c := newCalls()
	for i := range 50 {
		c.begin(hizov1.SecretService_Put_FullMethodName)
		c.data(0, 32<<10<<(i%6), make([]byte, 16_000))
	}
	return c.out
}

// falseLogins returns the frames of gRPC calls with wrong passwords, unsigned JWTs, wrong key
// shares, or no token. Half of the JWTs are sent to the Start RPC.
func falseLogins() []byte {
	part, long := base64.RawURLEncoding.EncodeToString, strings.Repeat("x", 600)
	unsigned := part([]byte(`{"alg":"ES256","kid":"k"}`)) + "." +
		part([]byte(`{"iss":"https://`+long+`","sub":"`+long+`","exp":4102444800}`)) + "." + part(make([]byte, 64))
	c := newCalls()
	for i := range 4 {
		for _, user := range []string{"admin", fmt.Sprint(long[:60], i)} {
			c.call(hizov1.AuthService_Login_FullMethodName, &hizov1.LoginRequest{
				User: user, Password: []byte("a wrong password"),
			})
		}
		if login := (&hizov1.LoginTokenRequest{Token: unsigned, ClientKey: make([]byte, 32)}); i%2 == 0 {
			c.call(hizov1.AuthService_LoginToken_FullMethodName, login)
		} else {
			c.call(hizov1.SecretService_Start_FullMethodName, &hizov1.StartRequest{
				Login: &hizov1.StartRequest_Jwt{Jwt: login}, Inject: &hizov1.InjectRequest{Pipeline: true},
			})
		}
		c.call(hizov1.ClusterService_Unseal_FullMethodName, &hizov1.UnsealRequest{Share: "a wrong share"})
		c.call(hizov1.AuthService_WhoAmI_FullMethodName, &hizov1.WhoAmIRequest{})
	}
	return c.out
}

// calls builds the HTTP/2 frames of gRPC calls by hand (RFC 9113, RFC 7541), because a gRPC client
// cannot send an incomplete message.
type calls struct {
	out    []byte
	stream int
}

const (
	frameData, frameHeaders, frameSettings = 0, 1, 4
	endStream, endHeaders                  = 1, 4
)

func newCalls() *calls {
	c := &calls{out: []byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")}
	c.frame(frameSettings, 0, nil)
	c.stream = -1
	return c
}

func (c *calls) frame(kind, flags byte, payload []byte) {
	c.out = binary.BigEndian.AppendUint32(c.out, uint32(len(payload))<<8|uint32(kind))
	c.out = append(binary.BigEndian.AppendUint32(append(c.out, flags), uint32(c.stream)), payload...)
}

func (c *calls) begin(method string) {
	var headers []byte
	for _, f := range [][2]string{
		{":method", "POST"}, {":scheme", "https"}, {":path", method}, {":authority", hizov1.ServerName},
		{"content-type", "application/grpc"}, {hizov1.MetaRequestID, uuid.Must(uuid.NewV7()).String()},
	} {
		// Encode the header as an HPACK literal without indexing. The name and the value are
		// shorter than 127 bytes, so each length fits in one byte.
		headers = append(append(headers, 0, byte(len(f[0]))), f[0]...)
		headers = append(append(headers, byte(len(f[1]))), f[1]...)
	}
	c.stream += 2
	c.frame(frameHeaders, endHeaders, headers)
}

func (c *calls) data(flags byte, announced int, message []byte) {
	c.frame(frameData, flags, append(binary.BigEndian.AppendUint32([]byte{0}, uint32(announced)), message...))
}

func (c *calls) call(method string, request proto.Message) {
	message, _ := proto.Marshal(request) // fails only for text that is not UTF-8
	c.begin(method)
	c.data(endStream, len(message), message)
}
