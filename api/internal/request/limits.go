package request

import (
	"cmp"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/fsm"
)

// Limits bound request sizes, request rates and the resources that clients may hold. Zero values
// select the defaults.
type Limits struct {
	Message  int // maximum size of a gRPC message in bytes, in both directions
	Value    int // maximum size of a secret version in bytes, including field names
	Fields   int // maximum number of fields per secret version
	ListPage int // maximum number of items per page
	Refs     int // maximum number of references per Inject call
	Versions int // maximum number of versions per Delete, Undelete or Destroy call

	Rotations int // maximum total size of all stored rotations in bytes; the leader keeps them in memory

	Streams   uint32        // maximum number of concurrent calls per connection
	Handshake time.Duration // timeout of a TLS handshake
	// Turns is the number of connections that each handshake queue admits at a time. New
	// connections wait in these queues before their TLS handshake. The default is 16 per CPU, and
	// at least 32.
	Turns int
	Tails int // maximum number of open streams that tail or export the audit log
	// Probes limits the number of concurrent calls that make this node contact another server:
	// audit sink tests, dry runs of rotations, checks of the SSO provider, and backup listings. One
	// principal may use a quarter of the limit.
	Probes int
	// ServerWaits limits the number of concurrent calls that wait for a vault's servers (see
	// WaitForServer). One principal may use a quarter of the limit.
	ServerWaits int
	// maximum number of calls that wait for a leader; further calls are rejected immediately
	Waits int
	Wait  time.Duration // how long a call waits for a leader

	// OpenStreams limits the open streams of all authenticated clients. WebRequests limits
	// concurrent authenticated requests from the web UI. One principal may use a quarter of
	// OpenStreams and half of WebRequests.
	OpenStreams, WebRequests int
	TokenCheck               time.Duration // longest time for which a stream outlives its token

	// maximum number of open watch streams per node and per principal, respectively
	Watchers, WatchersEach int
	SlowWatch              time.Duration // a watch is closed if its client does not read for this long
	LeaderlessWatch        time.Duration // watches are closed if the node has no leader, or lags, for this long
	Heartbeat              time.Duration // interval of keep-alive comments in server-sent events

	// Half of each of the next four limits is reserved for recently authenticated clients.
	Connections          int // open connections
	Queued               int // connections that wait for their TLS handshake
	UnauthenticatedCalls int // concurrent calls without a valid token
	// concurrent unauthenticated calls that initialize or unseal; limited separately from other
	// calls
	Ceremonies int
	Health     int // concurrent health checks; limited separately from other calls

	// time allowed for receiving a whole request; an authenticated client gets this much time for
	// each 16 KiB
	RequestReadTimeout time.Duration
	// time allowed for an unauthenticated call after its message has arrived
	UnauthenticatedCallTimeout time.Duration
	// maximum lifetime of a connection that comes from a network without a recent login
	UnauthenticatedConnectionTimeout time.Duration
	// Credit is the CPU time that the requests from one client network may use in a burst. It
	// applies only to networks without a recent login. Password hashing has a separate budget of
	// the same size.
	Credit time.Duration
	// Incoming limits the total bytes of requests that are being received from authenticated
	// clients. Responses that clients have not read yet have a separate limit of the same size.
	Incoming int

	Rates ratelimit.Config // request rate limits
}

// Limits that cannot be configured.
const (
	smallMessage = 64 << 10 // maximum request size in bytes for methods that take no secret values
	maxText      = 1 << 10  // maximum size in bytes of a reason or other free text
)

// largeMethods are the methods whose messages carry values, encrypted variables, keys or hundreds
// of paths. Their messages may be as large as Limits.Message.
var largeMethods = map[string]bool{
	hizov1.SecretService_Put_FullMethodName:                       true,
	hizov1.SecretService_Update_FullMethodName:                    true,
	hizov1.SecretService_Inject_FullMethodName:                    true,
	hizov1.PipelineService_SetVariables_FullMethodName:            true,
	hizov1.PipelineService_Reencrypt_FullMethodName:               true,
	hizov1.PipelineService_RevokeEncryptedVariable_FullMethodName: true,
	hizov1.WatchService_RegisterConsumer_FullMethodName:           true,
	hizov1.WatchService_AckConsumer_FullMethodName:                true,
	hizov1.IssuerService_PutIssuer_FullMethodName:                 true,
	hizov1.ClusterService_Attest_FullMethodName:                   true,
}

// MaxRequestSize returns the maximum request size for a method, in bytes.
func (l *Limits) MaxRequestSize(method string) int {
	if largeMethods[method] {
		return l.Message
	}
	return smallMessage
}

// WithDefaults returns the limits with each zero value replaced by its default. The defaults are
// documented in docs/reference/limits.md.
func (l Limits) WithDefaults() Limits {
	l.Message = cmp.Or(l.Message, 1<<20)
	l.Value = cmp.Or(l.Value, 512<<10)
	l.Fields = cmp.Or(l.Fields, 512)
	l.ListPage = cmp.Or(l.ListPage, 1000)
	l.Refs = cmp.Or(l.Refs, 64)
	l.Versions = cmp.Or(l.Versions, 100)
	l.Rotations = cmp.Or(l.Rotations, fsm.MaxRotationBytes)
	l.Streams = cmp.Or(l.Streams, 128)
	l.Handshake = cmp.Or(l.Handshake, 5*time.Second)
	l.Tails = cmp.Or(l.Tails, 64)
	l.ServerWaits = cmp.Or(l.ServerWaits, 8192)
	l.Probes = cmp.Or(l.Probes, 16)
	l.Waits = cmp.Or(l.Waits, 4096)
	l.Wait = cmp.Or(l.Wait, time.Second)
	l.OpenStreams = cmp.Or(l.OpenStreams, 8192)
	l.WebRequests = cmp.Or(l.WebRequests, 2048)
	l.TokenCheck = cmp.Or(l.TokenCheck, 5*time.Second)
	l.Watchers = cmp.Or(l.Watchers, 4096)
	l.WatchersEach = cmp.Or(l.WatchersEach, 2048)
	l.SlowWatch = cmp.Or(l.SlowWatch, 30*time.Second)
	l.LeaderlessWatch = cmp.Or(l.LeaderlessWatch, 5*time.Second)
	l.Heartbeat = cmp.Or(l.Heartbeat, 15*time.Second)
	l.Queued = cmp.Or(l.Queued, 24_576)
	l.Connections = cmp.Or(l.Connections, 4096)
	l.UnauthenticatedCalls = cmp.Or(l.UnauthenticatedCalls, 1024)
	l.Ceremonies = cmp.Or(l.Ceremonies, 128)
	l.Health = cmp.Or(l.Health, 128)
	l.RequestReadTimeout = cmp.Or(l.RequestReadTimeout, 10*time.Second)
	l.UnauthenticatedCallTimeout = cmp.Or(l.UnauthenticatedCallTimeout, 2*time.Minute)
	l.UnauthenticatedConnectionTimeout = cmp.Or(l.UnauthenticatedConnectionTimeout, 15*time.Minute)
	l.Credit = cmp.Or(l.Credit, time.Second)
	l.Incoming = cmp.Or(l.Incoming, 128<<20)
	l.Rates = l.Rates.WithDefaults()
	return l
}

// IsLarge reports whether the requests of a method may be as large as Limits.Message.
func IsLarge(method string) bool { return largeMethods[method] }
