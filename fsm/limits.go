package fsm

import "time"

// Limits of commands and of the state. They affect the results of Apply, so they must be the same
// on all nodes. Changing one requires a new feature level.
const (
	MaxEntry  = 256 << 10 // size in bytes at which the leader starts a new Raft entry
	MaxRecord = 1 << 20   // maximum size of one encoded command, in bytes
	// maximum number of secret references, of audit records and of Command.Reads per command
	MaxRefs       = 1024
	MaxName       = 1024    // maximum length of an object name, in bytes
	MaxRecords    = 4096    // maximum commands per Raft entry
	MaxVersions   = 100     // versions retained per secret; adding another deletes the oldest
	MaxKeys       = 5000    // maximum key generations across all keys; see the calculation below
	MaxRewraps    = 256     // maximum data keys that one command re-encrypts
	MaxEvents     = 100_000 // events retained for watchers; adding another deletes the oldest
	MaxHeartbeats = 4096    // maximum consumer heartbeats per command

	// maximum registered consumers (processes that report which secrets they use)
	MaxConsumers             = 20_000
	MaxConsumersPerPrincipal = 2000
	MaxConsumerID            = 128 // maximum length in bytes
	// MaxUses is the maximum number of secrets that one consumer can use. It allows for all
	// variables of a pipeline, plus 64 secrets named in one request.
	MaxUses = MaxPipelineVariables + 64
	// maximum number of clients recorded by name as having received a secret; further clients share
	// one entry
	MaxRecipients = 100

	// maximum data keys per key generation, due to random 96-bit nonces (NIST SP 800-38D section
	// 8.3)
	MaxWraps = 1 << 31
)

// MaxKeys ensures that a RootKeyRotate command, which contains every key generation, fits in
// MaxRecord. A generation encodes to at most 183 bytes: 72 for the purpose, 10 for two generation
// numbers, 63 for the ciphertext, 36 for four counters and 2 for the flag and the array header.
// 5,000 generations take 915,000 of MaxRecord's 1,048,576 bytes.
//
// The remaining space is enough for 255 node IDs of 66 bytes in RootKeyRotate.Provers, and for 600
// more generations of the audit and gossip keys. That reserve is needed because a root key rotation
// adds generations of those two keys even after MaxKeys is reached.

// Durations in cluster time. Like the limits above, they must be the same on all nodes.
const (
	RequestRetention = 24 * time.Hour // how long request IDs are retained for deduplication
	// how far one Raft entry may advance cluster time; larger steps need a ClockJump command
	MaxClockStep      = 5 * time.Minute
	TokenRetention    = time.Hour // how long an expired token is retained, to report it as expired
	MinConsumerTTL    = 10 * time.Second
	MaxConsumerTTL    = 24 * time.Hour
	ConsumerRetention = time.Hour // how long a consumer remains listed after its TTL has expired
	// how long a consumer's latest call is remembered, to reject delayed attempts of earlier calls
	consumerCallRetention = 5 * time.Minute

	OneTimeRetention = 24 * time.Hour // how long an expired one-time credential is kept, to recognize retries

	// MaxLifetime is the upper bound of Delivery.Lifetime, the time for which a client declares
	// that it will use a secret value. It limits how long a client can keep an old value valid
	// after a rotation.
	MaxLifetime = time.Hour
	// LifetimeMargin is added to Delivery.Lifetime, so that in-flight requests can still use the
	// old value.
	LifetimeMargin = time.Minute
)

// RoleSecurityEngineer is the only role that Apply treats specially. At least one enabled user must
// always have it cluster-wide, and it can be granted in a vault only if the vault is delegated.
const RoleSecurityEngineer = "SecurityEngineer"
