package fsm

import "time"

// Limits of commands and of the state. They affect the results of Apply, so they must be the same
// on all nodes. Changing one requires a new feature level.
const (
	MaxEntry  = 256 << 10 // size in bytes at which the leader starts a new Raft entry
	MaxRecord = 1 << 20   // maximum size of one encoded command, in bytes
	// MaxRefs limits the length of each of three lists in a command: its secret references, its
	// audit records and Command.Reads.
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
	// MaxRecipients is the maximum number of principals that are listed individually as having
	// received a secret. All further principals are combined into one entry.
	MaxRecipients = 100

	// MaxWraps is the maximum number of data keys that one generation of a key may encrypt. The
	// limit is needed because the 96-bit nonces are random (NIST SP 800-38D, section 8.3).
	MaxWraps = 1 << 31
)

// MaxKeys ensures that a RootKeyRotate command, which contains every key generation, fits in
// MaxRecord. A generation encodes to at most 183 bytes: 72 for the purpose, 10 for two generation
// numbers, 63 for the ciphertext, 36 for four counters and 2 for the flag and the array header.
// 5,000 generations take 915,000 of MaxRecord's 1,048,576 bytes.
//
// The remaining space holds 255 node IDs of 66 bytes in RootKeyRotate.Provers, plus 600 extra key
// generations. The extra generations are needed because each root key rotation adds a generation of
// the audit key and of the gossip key, even after MaxKeys is reached.

// Durations in cluster time. Like the limits above, they must be the same on all nodes.
const (
	RequestRetention = 24 * time.Hour // how long request IDs are retained for deduplication
	// how far one Raft entry may advance cluster time; larger steps need a ClockJump command
	MaxClockStep      = 5 * time.Minute
	TokenRetention    = time.Hour // how long an expired token is retained, to report it as expired
	MinConsumerTTL    = 10 * time.Second
	MaxConsumerTTL    = 24 * time.Hour
	ConsumerRetention = time.Hour // how long a consumer remains listed after its TTL has expired
	// consumerCallRetention is how long the time of a consumer's latest call is stored. The stored
	// time is used to reject older calls that arrive late.
	consumerCallRetention = 5 * time.Minute

	OneTimeRetention = 24 * time.Hour // how long an expired one-time credential is kept, to recognize retries

	// MaxLifetime is the upper bound of Delivery.Lifetime. With that field, a client declares how
	// long it will use a secret value, and a rotation keeps the old value valid for that long.
	// MaxLifetime therefore limits how long a client can delay the revocation of an old value.
	MaxLifetime = time.Hour
	// LifetimeMargin is added to Delivery.Lifetime, so that in-flight requests can still use the
	// old value.
	LifetimeMargin = time.Minute
)

// RoleSecurityEngineer is the only role that Apply treats specially. At least one enabled user must
// always have this role cluster-wide. The role can also be granted within one vault, but only if
// that vault is delegated (see Delegation).
const RoleSecurityEngineer = "SecurityEngineer"
