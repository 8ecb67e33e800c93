package fsm

import "time"

// Limits of commands and of the state. They affect the results of Apply, so they must be the same
// on all nodes. Changing one requires a new feature level.
const (
	MaxEntry      = 256 << 10 // size in bytes at which the leader starts another entry
	MaxRecord     = 1 << 20   // bytes of one encoded command
	MaxRefs       = 1024      // limit on each of references, audit records and reads in one command
	MaxName       = 1024      // bytes in the name of an object
	MaxRecords    = 4096      // records in one entry
	MaxVersions   = 100       // versions retained per secret; adding another deletes the oldest
	MaxKeys       = 5000      // total generations of all keys; derived below
	MaxRewraps    = 256       // data keys that one command rewraps
	MaxEvents     = 100_000   // events retained for watchers; adding another deletes the oldest
	MaxHeartbeats = 4096      // heartbeats in one command

	MaxConsumers             = 20_000 // registered consumers
	MaxConsumersPerPrincipal = 2000   // registered consumers per principal
	MaxConsumerID            = 128    // in bytes
	// secrets per consumer: a pipeline's plus those of one request
	MaxUses       = MaxPipelineVariables + 64
	MaxRecipients = 100 // recipients tracked by name per value; the rest share one entry

	MaxWraps = 1 << 31 // data keys that one key generation wraps (random 96-bit nonces, NIST SP 800-38D section 8.3)
)

// MaxKeys ensures that RootKeyRotate, which contains every key generation, fits in one record. A
// generation encodes to at most 183 bytes: 72 for the purpose, 10 for two generation numbers, 63
// for the ciphertext, 36 for four counters and 2 for the flag and the array header. 5,000
// generations take 915,000 of MaxRecord's 1,048,576 bytes. The rest fits 255 provers of 66 bytes
// and 600 more generations of audit and gossip keys, which a rotation adds even when MaxKeys
// prevents it from rotating vault keys.

// Durations in cluster time. Like the limits above, they must be the same on all nodes.
const (
	RequestRetention  = 24 * time.Hour   // how long request IDs are retained for deduplication
	MaxClockStep      = 5 * time.Minute  // the furthest that one entry may move cluster time without a ClockJump
	TokenRetention    = time.Hour        // how long an expired token is retained, to report it as expired
	MinConsumerTTL    = 10 * time.Second // lower bound of a consumer's TTL
	MaxConsumerTTL    = 24 * time.Hour
	ConsumerRetention = time.Hour // how long a stale consumer remains listed

	OneTimeRetention = 24 * time.Hour // how long an expired one-time credential is kept, for retries

	// MaxLifetime is the upper bound of Delivery.Lifetime. It limits how long a recipient can delay
	// the retirement of an old secret value.
	MaxLifetime    = time.Hour
	LifetimeMargin = time.Minute // how long an old value stays valid past its promised expiry, for in-flight requests
)

// RoleSecurityEngineer is the only role that Apply treats specially: at least one enabled user or
// workload must always have it.
const RoleSecurityEngineer = "SecurityEngineer"
