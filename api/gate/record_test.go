package gate

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

// stream is a fake gRPC transport stream that only reports its method name.
type stream string

func (s stream) Method() string             { return string(s) }
func (stream) SetHeader(metadata.MD) error  { return nil }
func (stream) SendHeader(metadata.MD) error { return nil }
func (stream) SetTrailer(metadata.MD) error { return nil }

// Clients freely retry any method that the .proto file declares to be free of side effects. The
// gate must therefore return an error if one of those methods tries to change the state.
func TestMutationsAreNotDeclaredRepeatable(t *testing.T) {
	for _, method := range []string{hizov1.SecretService_Reveal_FullMethodName, ""} {
		ctx := grpc.NewContextWithServerTransportStream(context.Background(), stream(method))
		if _, err := fingerprint(ctx, View{}, &hizov1.RevealRequest{}); err == nil ||
			!strings.Contains(err.Error(), "idempotency_level") {
			t.Errorf("%q: %v", method, err)
		}
	}
}
