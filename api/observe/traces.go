package observe

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	otelcodes "go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/transport/outbound"
)

// TracesConfig configures the export of traces.
type TracesConfig struct {
	Endpoint  string  // host:port of an OTLP/gRPC collector
	Plaintext bool    // connect without TLS
	CAFile    string  // PEM file of CA certificates; if empty, the system's are used
	Sample    float64 // fraction of traces to export, from 0 to 1
	Node      string
	Version   string
	Logger    *slog.Logger
}

// Traces exports spans to a collector in background batches. A slow or unreachable collector never
// delays a request: up to 2048 spans are queued, and further ones are dropped.
//
// A span records the method, the processing step, the duration and the status code. It does not
// name the caller or the resource. Sampling depends only on the trace ID. The sampled flag in a
// client's traceparent header is ignored, because any client could otherwise force spans to be
// exported.
type Traces struct {
	provider *sdk.TracerProvider
	tracer   trace.Tracer
	parents  propagation.TraceContext
	tls      *collectorTLS // nil if the connection is plaintext
}

// Limits of the queue of spans for the collector.
const (
	spansWaiting = 2048
	spansAtOnce  = 512
	spansEvery   = 5 * time.Second
	spansWithin  = 10 * time.Second
)

// NewTraces starts exporting spans. It does not wait for a connection to the collector.
func NewTraces(ctx context.Context, cfg TracesConfig) (*Traces, error) {
	route := outbound.HTTPS
	if cfg.Plaintext {
		route = outbound.Public // spans name neither callers nor resources
	}
	dial := func(ctx context.Context, address string) (net.Conn, error) { return outbound.Dial(ctx, route, address) }
	options := []otlptracegrpc.Option{
		// The passthrough scheme stops gRPC from resolving the host name. If the connection goes
		// through a proxy, the proxy must receive the name, not an IP address.
		otlptracegrpc.WithEndpoint("passthrough:///" + cfg.Endpoint), otlptracegrpc.WithTimeout(spansWithin),
		// Small receive limits are enough: the exporter sends one batch at a time, and the
		// collector responds with only a status.
		otlptracegrpc.WithDialOption(grpc.WithMaxHeaderListSize(16<<10), grpc.WithContextDialer(dial),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<10))),
		otlptracegrpc.WithRetry(otlptracegrpc.RetryConfig{
			Enabled: true, InitialInterval: time.Second, MaxInterval: 5 * time.Second, MaxElapsedTime: spansWithin,
		}),
	}
	var secure *collectorTLS
	if cfg.Plaintext {
		options = append(options, otlptracegrpc.WithInsecure())
	} else {
		secure = &collectorTLS{TransportCredentials: credentials.NewTLS(nil), caFile: cfg.CAFile}
		if err := secure.load(); err != nil {
			return nil, fmt.Errorf("observe.traces.ca_file: %w", err)
		}
		options = append(options, otlptracegrpc.WithTLSCredentials(secure))
	}
	exporter, err := otlptracegrpc.New(ctx, options...)
	if err != nil {
		return nil, fmt.Errorf("observe.traces: %w", err)
	}
	if cfg.Logger != nil {
		// Replace the SDK's process-wide error handler. The default one would print error messages
		// that come from the collector.
		otel.SetErrorHandler(&exportErrorHandler{log: cfg.Logger.With("component", "observe")})
	}
	provider := sdk.NewTracerProvider(
		sdk.WithBatcher(exporter, sdk.WithMaxQueueSize(spansWaiting), sdk.WithMaxExportBatchSize(spansAtOnce),
			sdk.WithBatchTimeout(spansEvery), sdk.WithExportTimeout(spansWithin)),
		sdk.WithSampler(sdk.TraceIDRatioBased(cfg.Sample)),
		sdk.WithResource(resource.NewSchemaless(
			attribute.String("service.name", "hizo"), attribute.String("service.version", cfg.Version),
			attribute.String("service.instance.id", cfg.Node))),
		sdk.WithRawSpanLimits(sdk.SpanLimits{
			AttributeValueLengthLimit: 128, AttributeCountLimit: 8, EventCountLimit: 0, LinkCountLimit: 0,
		}),
	)
	return &Traces{provider: provider, tracer: provider.Tracer("github.com/hizo/hizo"), tls: secure}, nil
}

// ReloadCA rereads TracesConfig.CAFile for new connections. After an error, the old certificates
// stay in use.
func (t *Traces) ReloadCA() error {
	if t.tls == nil {
		return nil
	}
	return t.tls.load()
}

// collectorTLS is the TLS configuration for the collector, with replaceable CA certificates.
type collectorTLS struct {
	credentials.TransportCredentials
	caFile string
	roots  atomic.Pointer[x509.CertPool] // nil selects the system's CAs
}

func (c *collectorTLS) load() error {
	if c.caFile == "" {
		return nil
	}
	pem, err := os.ReadFile(c.caFile)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return fmt.Errorf("%s holds no PEM certificate", c.caFile)
	}
	c.roots.Store(roots)
	return nil
}

func (c *collectorTLS) Clone() credentials.TransportCredentials { return c }

func (c *collectorTLS) ClientHandshake(
	ctx context.Context, authority string, conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	current := credentials.NewTLS(&tls.Config{MinVersion: tls.VersionTLS12, RootCAs: c.roots.Load()})
	return current.ClientHandshake(ctx, authority, conn)
}

// Begin implements gate.Tracer.
func (t *Traces) Begin(ctx context.Context, name, parent string) (context.Context, func(codes.Code)) {
	kind := trace.SpanKindInternal
	if !trace.SpanContextFromContext(ctx).IsValid() {
		kind = trace.SpanKindServer
		if parent != "" {
			ctx = t.parents.Extract(ctx, propagation.MapCarrier{"traceparent": parent})
		}
	}
	ctx, span := t.tracer.Start(ctx, name, trace.WithSpanKind(kind))
	return ctx, func(code codes.Code) {
		if span.IsRecording() {
			span.SetAttributes(attribute.String("rpc.system", "grpc"), attribute.Int("rpc.grpc.status_code", int(code)))
			switch code {
			case codes.Unknown, codes.DeadlineExceeded, codes.Unimplemented, codes.Internal, codes.Unavailable,
				codes.DataLoss:
				// OpenTelemetry treats only the gRPC codes above as server errors
				span.SetStatus(otelcodes.Error, code.String())
			}
		}
		span.End()
	}
}

// Close exports the queued spans. It gives up when ctx is done.
func (t *Traces) Close(ctx context.Context) error { return t.provider.Shutdown(ctx) }

// exportErrorHandler logs failed exports at most once a minute, without the collector's error
// message.
type exportErrorHandler struct {
	log *slog.Logger

	mu   sync.Mutex
	last time.Time
}

// Handle implements otel.ErrorHandler.
func (s *exportErrorHandler) Handle(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now := time.Now(); s.last.IsZero() || now.Sub(s.last) >= time.Minute {
		s.last = now
		code := status.Code(err)
		if e, ok := errors.AsType[interface {
			error
			GRPCStatus() *status.Status
		}](err); ok {
			code = e.GRPCStatus().Code()
		}
		s.log.Warn("traces are not delivered to the collector", "code", code.String())
	}
}
