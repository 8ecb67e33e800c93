// Package hizov1 defines the API between clients and the cluster: the generated messages and
// services, the gRPC metadata keys and the error reasons.
package hizov1

// Keys of gRPC request and response metadata.
const (
	MetaAuthorization = "authorization"   // "Bearer hizo_…"
	MetaRequestID     = "hizo-request-id" // UUIDv7, the same over all retries of one mutation
	// MetaLeaderGone carries the address (leader_addr) of a leader that the client could not reach.
	// A node that still considers that address the leader's waits briefly for a new leader instead
	// of redirecting the client there again.
	MetaLeaderGone = "hizo-leader-gone"
	// MetaPipeline carries the pipeline (VAULT/NAME) that the caller runs. It is required for
	// users. A workload may send the name of its own pipeline.
	MetaPipeline = "hizo-pipeline"
	// MetaNotice is a response header with a notice that the client should show once.
	MetaNotice = "hizo-notice"
	// MetaReason carries the user's justification for a call that is signed with a passkey, if the
	// request has no reason field.
	MetaReason = "hizo-reason-bin"
	// MetaPasskey carries the WebAuthn assertion (a PublicKeyCredential as JSON) with which a call
	// is retried after a ReasonPasskeyNeeded error.
	MetaPasskey = "hizo-passkey-bin"
)

// ServerName is a TLS server name in every node's certificate, so that a client can verify a
// connection that a follower has forwarded to another node.
const ServerName = "cluster.hizo.internal"

// Service names that the gRPC health service accepts in addition to the API's services.
const (
	HealthReady  = "hizo.ready"  // a member, unsealed, a leader is known
	HealthLive   = "hizo.live"   // the process responds
	HealthLeader = "hizo.leader" // ready, and leads
)

// AudiencePrefix, followed by the cluster's id in hex, is the audience of tokens for workload
// logins, unless their issuer is configured with another one.
const AudiencePrefix = "hizo:"

// ErrorDomain is the domain in the google.rpc.ErrorInfo of every error.
const ErrorDomain = "hizo"

// Reasons of errors. They are stable: programs may compare them.
const (
	ReasonNotLeader            = "NOT_LEADER" // metadata leader_id, leader_addr; both empty while there is none
	ReasonSealed               = "SEALED"     // metadata sealed_by=command where it lasts until operators unseal
	ReasonNotInitialized       = "NOT_INITIALIZED"
	ReasonAlreadyInitialized   = "ALREADY_INITIALIZED"
	ReasonUnknownOutcome       = "UNKNOWN_OUTCOME" // retry with the same request id
	ReasonSuperseded           = "SUPERSEDED"
	ReasonUnauthenticated      = "UNAUTHENTICATED"
	ReasonPermissionDenied     = "PERMISSION_DENIED"
	ReasonPasskeyNeeded        = "PASSKEY_NEEDED" // web sessions only; metadata passkey
	ReasonNotFound             = "NOT_FOUND"
	ReasonExists               = "EXISTS"
	ReasonConflict             = "CONFLICT" // metadata current_version
	ReasonRequestReused        = "REQUEST_REUSED"
	ReasonRequestExpired       = "REQUEST_EXPIRED"
	ReasonInvalid              = "INVALID" // metadata field, where one field is at fault
	ReasonTooLarge             = "TOO_LARGE"
	ReasonRateLimited          = "RATE_LIMITED" // metadata retry_after_ms
	ReasonOverloaded           = "OVERLOADED"
	ReasonLimit                = "LIMIT" // a count in the state is at its bound
	ReasonLastSecurityEngineer = "LAST_SECURITY_ENGINEER"
	ReasonKeyExhausted         = "KEY_EXHAUSTED"
	ReasonLevel                = "LEVEL" // a node's build does not know this yet
	ReasonDeleted              = "DELETED"
	ReasonDestroyed            = "DESTROYED"
	ReasonExpired              = "EXPIRED"
	ReasonUsed                 = "USED"
	ReasonWrongShare           = "WRONG_SHARE" // metadata index
	ReasonClockSkew            = "CLOCK_SKEW"
	// an earlier attempt succeeded, but its one-time response cannot be sent again
	ReasonResponseLost       = "RESPONSE_LOST"
	ReasonBehind             = "BEHIND" // this node has not come as far as it would have to: use another one
	ReasonCanceled           = "CANCELED"
	ReasonShutdown           = "SHUTDOWN"
	ReasonBackup             = "BACKUP"              // none was made
	ReasonTarget             = "TARGET"              // a server outside the cluster did not do what was asked
	ReasonLeadershipTransfer = "LEADERSHIP_TRANSFER" // leadership did not go where it was asked to go
	ReasonDiskFull           = "DISK_FULL"           // the leader's, and no other voter has room
	ReasonInternal           = "INTERNAL"
)

// Metadata keys of google.rpc.ErrorInfo.
const (
	InfoLeaderID       = "leader_id"
	InfoLeaderAddr     = "leader_addr"
	InfoDroppedFields  = "dropped_fields" // names that a put would drop, as text for people
	InfoCurrentVersion = "current_version"
	InfoField          = "field"
	InfoRetryAfter     = "retry_after_ms"
	InfoIndex          = "index"
	InfoSealedBy       = "sealed_by" // SealedByCommand, or absent: nodes may be unsealing each other
	InfoPasskey        = "passkey"   // PASSKEY_NEEDED: the options of a WebAuthn ceremony, as JSON
	InfoMissing        = "missing"   // PERMISSION_DENIED: what would have to be granted
)

// SealedByCommand is the value of InfoSealedBy after `hizo cluster seal`.
const SealedByCommand = "command"

// MaxNote is the maximum length of ConsumerUse.note, in bytes.
const MaxNote = 200
