package gate

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

// stream has the name of the method that is called.
type stream string

func (s stream) Method() string             { return string(s) }
func (stream) SetHeader(metadata.MD) error  { return nil }
func (stream) SendHeader(metadata.MD) error { return nil }
func (stream) SetTrailer(metadata.MD) error { return nil }

// Clients repeat a method freely if its .proto file declares that it changes nothing. So the gate
// refuses a mutation by it.
func TestMutationsAreNotDeclaredRepeatable(t *testing.T) {
	for _, method := range []string{hizov1.SecretService_Reveal_FullMethodName, ""} {
		ctx := grpc.NewContextWithServerTransportStream(context.Background(), stream(method))
		if _, err := fingerprint(ctx, View{}, &hizov1.RevealRequest{}); err == nil ||
			!strings.Contains(err.Error(), "idempotency_level") {
			t.Errorf("%q: %v", method, err)
		}
	}
}
