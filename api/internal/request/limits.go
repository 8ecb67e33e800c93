package request

import (
	"cmp"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/transport/limit"
)

// Limits bound request sizes, request rates and the resources that clients may hold. Zero values
// select the defaults.
type Limits struct {
	Message  int // maximum size of a gRPC message in bytes, in both directions
	Small    int // maximum request size in bytes for methods that take no secret values
	Value    int // maximum size of a version in bytes, including field names
	Fields   int // maximum number of fields per version
	Text     int // maximum size in bytes of a reason or other free text
	ListPage int // maximum number of items per page
	Refs     int // maximum number of references per Inject call
	Versions int // maximum number of versions per Delete, Undelete or Destroy call
	Policy   int // maximum size of a policy in bytes

	Rotations int // maximum total size of all rotations in bytes; the leader keeps them in memory

	Streams   uint32        // concurrent calls per connection
	Handshake time.Duration // timeout of a TLS handshake
	Tails     int           // open audit tails and exports
	Waits     int           // calls waiting for a leader; further calls are rejected immediately
	Wait      time.Duration // how long a call waits for a leader

	// Maximum numbers of open streams of authenticated clients. One principal may use half of
	// WebRequests and a quarter of OpenStreams.
	OpenStreams, WebRequests int
	TokenCheck               time.Duration // interval at which the token of a stream is revalidated

	Watchers, WatchersEach int           // open watches per node, and per principal
	SlowWatch              time.Duration // a watch is closed if its client does not read for this long
	LeaderlessWatch        time.Duration // watches are closed if the node has no leader for this long
	Heartbeat              time.Duration // interval of keep-alive comments in server-sent events

	// Half of the slots of each limit below are reserved for recently authenticated clients.
	Connections          int // open connections
	UnauthenticatedCalls int // concurrent calls without a valid token
	Ceremonies           int // concurrent unauthenticated calls that initialize or unseal; a separate pool
	Health               int // concurrent health checks; a separate pool

	RequestReadTimeout time.Duration // time allowed for receiving a request message
	// time allowed for an unauthenticated call after its message has arrived
	UnauthenticatedCallTimeout       time.Duration
	UnauthenticatedConnectionTimeout time.Duration // lifetime of a connection from a network without a recent login
	// CPU time burst for a network without a recent login; password hashing has a separate budget
	// of this size
	Credit time.Duration
	// bytes being received from authenticated clients; unread responses have a separate limit of
	// this size
	Incoming int

	Principal limit.Rate          // request rate per principal
	Self      limit.Rate          // request rate per principal for actions that need no permission (policy.NeedsNoPermission)
	Denials   limit.Rate          // rate of individually audited denials per principal; the rest are aggregated
	Anonymous limit.LimiterConfig // rate limits for unauthenticated requests

	Hashing int // concurrent argon2id computations
}

// defaultLimits are documented in docs/limits.md.
var defaultLimits = Limits{
	Message:  1 << 20,
	Small:    64 << 10,
	Value:    512 << 10,
	Fields:   512,
	Text:     1 << 10,
	ListPage: 1000,
	Refs:     64,
	Versions: 100,
	Policy:   policy.MaxText,

	Rotations: 64 << 20,

	Streams:   128,
	Handshake: 5 * time.Second,
	Tails:     64,
	Waits:     4096,
	Wait:      time.Second,

	OpenStreams: 8192, WebRequests: 2048, TokenCheck: 5 * time.Second,

	Watchers: 4096, WatchersEach: 1024,
	SlowWatch: 30 * time.Second, LeaderlessWatch: 5 * time.Second, Heartbeat: 15 * time.Second,

	Connections:          4096,
	UnauthenticatedCalls: 1024,
	Ceremonies:           128,
	Health:               128,

	RequestReadTimeout:               10 * time.Second,
	UnauthenticatedCallTimeout:       2 * time.Minute,
	UnauthenticatedConnectionTimeout: 15 * time.Minute,
	Credit:                           time.Second,
	Incoming:                         128 << 20,

	Principal: limit.Rate{Every: 20 * time.Microsecond, Burst: 20_000},
	Self:      limit.Rate{Every: 100 * time.Millisecond, Burst: 50},
	Denials:   limit.Rate{Every: 200 * time.Millisecond, Burst: 50},
	Anonymous: limit.LimiterConfig{Address: limit.Rate{Every: 100 * time.Millisecond, Burst: 60}},

	Hashing: 2,
}

// largeMethods are the methods whose messages carry values, sealed values, keys or hundreds of
// paths. Their messages may be as large as Limits.Message.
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
	return l.Small
}

// WithDefaults returns the limits with each zero value replaced by its default.
func (l Limits) WithDefaults() Limits {
	d := defaultLimits
	return Limits{
		Message: cmp.Or(l.Message, d.Message), Small: cmp.Or(l.Small, d.Small), Value: cmp.Or(l.Value, d.Value),
		Fields: cmp.Or(l.Fields, d.Fields), Text: cmp.Or(l.Text, d.Text),
		ListPage: cmp.Or(l.ListPage, d.ListPage), Refs: cmp.Or(l.Refs, d.Refs),
		Versions: cmp.Or(l.Versions, d.Versions), Policy: cmp.Or(l.Policy, d.Policy), Rotations: cmp.Or(l.Rotations,
			d.Rotations),
		Streams:   cmp.Or(l.Streams, d.Streams),
		Handshake: cmp.Or(l.Handshake, d.Handshake), Tails: cmp.Or(l.Tails, d.Tails),
		Waits: cmp.Or(l.Waits, d.Waits), Wait: cmp.Or(l.Wait, d.Wait),
		OpenStreams: cmp.Or(l.OpenStreams, d.OpenStreams), WebRequests: cmp.Or(l.WebRequests, d.WebRequests),
		TokenCheck: cmp.Or(l.TokenCheck, d.TokenCheck),
		Watchers:   cmp.Or(l.Watchers, d.Watchers), WatchersEach: cmp.Or(l.WatchersEach, d.WatchersEach),
		SlowWatch: cmp.Or(l.SlowWatch, d.SlowWatch), LeaderlessWatch: cmp.Or(l.LeaderlessWatch, d.LeaderlessWatch),
		Heartbeat:   cmp.Or(l.Heartbeat, d.Heartbeat),
		Connections: cmp.Or(l.Connections, d.Connections), UnauthenticatedCalls: cmp.Or(l.UnauthenticatedCalls,
			d.UnauthenticatedCalls),
		Ceremonies: cmp.Or(l.Ceremonies, d.Ceremonies), Health: cmp.Or(l.Health, d.Health),
		UnauthenticatedConnectionTimeout: cmp.Or(l.UnauthenticatedConnectionTimeout,
			d.UnauthenticatedConnectionTimeout),
		RequestReadTimeout: cmp.Or(l.RequestReadTimeout,
			d.RequestReadTimeout), UnauthenticatedCallTimeout: cmp.Or(
			l.UnauthenticatedCallTimeout, d.UnauthenticatedCallTimeout), Incoming: cmp.Or(l.Incoming, d.Incoming),
		Principal: cmp.Or(l.Principal, d.Principal), Self: cmp.Or(l.Self, d.Self), Denials: cmp.Or(l.Denials,
			d.Denials),
		Anonymous: anonymous(l.Anonymous, d.Anonymous), Hashing: cmp.Or(l.Hashing, d.Hashing), Credit: cmp.Or(l.Credit,
			d.Credit),
	}
}

func anonymous(l, d limit.LimiterConfig) limit.LimiterConfig {
	l.Address = cmp.Or(l.Address, d.Address)
	return l
}

// IsLarge reports whether the requests of a method may be as large as Limits.Message.
func IsLarge(method string) bool { return largeMethods[method] }
