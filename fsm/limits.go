package fsm

import "time"

// Limits of commands and of the state. They affect the results of Apply, so they must be the same
// on all nodes. Changing one requires a new feature level.
const (
	MaxEntry      = 256 << 10 // bytes of records after which the leader begins another entry
	MaxRecord     = 1 << 20   // bytes of one encoded command
	MaxRefs       = 1024      // references, audit records, and objects in the read set of one command
	MaxName       = 1024      // bytes in the name of an object
	MaxRecords    = 4096      // records in one entry
	MaxVersions   = 100       // versions that are kept of one secret; one more removes the oldest
	MaxKeys       = 5000      // key generations of all keys; see below
	MaxRewraps    = 256       // data keys that one command rewraps
	MaxEvents     = 100_000   // events that are kept for watchers; one more removes the oldest
	MaxHeartbeats = 4096      // heartbeats in one command

	MaxConsumers             = 20_000 // registered consumers
	MaxConsumersPerPrincipal = 2000   // of one principal
	MaxConsumerID            = 128    // bytes
	// secrets of one consumer: those of a pipeline and of a request
	MaxUses       = MaxPipelineVariables + 64
	MaxRecipients = 100 // named recipients of one value; further ones are counted together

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
	RequestRetention  = 24 * time.Hour   // how long request ids are remembered
	MaxClockStep      = 5 * time.Minute  // the furthest that one entry may move cluster time without a ClockJump
	TokenRetention    = time.Hour        // how long an expired token is retained, to report it as expired
	MinConsumerTTL    = 10 * time.Second // the shortest and the longest time to live of a consumer
	MaxConsumerTTL    = 24 * time.Hour
	ConsumerRetention = time.Hour // how long a stale consumer is shown

	OneTimeRetention = 24 * time.Hour // how long an expired one-time credential is kept, for retries

	// MaxLifetime is the longest Delivery.Lifetime, and so the longest that a recipient can delay
	// the retirement of an old value.
	MaxLifetime    = time.Hour
	LifetimeMargin = time.Minute // how long an old value outlives its last promised expiry, for in-flight requests
)

// RoleSecurityEngineer is the one role that Apply knows: at least one enabled user or workload must
// always have it.
const RoleSecurityEngineer = "SecurityEngineer"
