package fsm

import "time"

// Limits of commands and of the state. Apply decides by them, so all nodes of a cluster must have
// the same. Changing one takes a new feature level.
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

	MaxConsumers             = 20_000                    // registered consumers
	MaxConsumersPerPrincipal = 2000                      // of one principal
	MaxConsumerID            = 128                       // bytes
	MaxUses                  = MaxPipelineVariables + 64 // secrets of one consumer: those of a pipeline and of a request
	MaxRecipients            = 100                       // named recipients of one value; further ones are counted together

	MaxWraps = 1 << 31 // data keys that one key generation wraps (random 96-bit nonces, NIST SP 800-38D section 8.3)
)

// MaxKeys lets RootKeyRotate, which has every key generation, fit in one record. A generation takes at
// most 183 bytes there: purpose "vault/" and 64 characters with its head 72, two generations 10,
// ciphertext 61 with its head 63, creation, wraps, live and change 36, retired 1, the array 1. So
// 5,000 take 915,000 of the 1,048,576 bytes of MaxRecord. The rest has room for 255 provers of 66
// bytes, and for 600 more generations of audit and gossip keys. A renewal adds those even when
// there are too many generations to renew the vaults' keys.

// Times, in cluster time. They are limits as those above.
const (
	RequestRetention  = 24 * time.Hour   // how long request ids are remembered
	MaxClockStep      = 5 * time.Minute  // the furthest that one entry may move cluster time without a ClockJump
	TokenRetention    = time.Hour        // how long an expired token is kept, so that its owner hears that it expired
	MinConsumerTTL    = 10 * time.Second // the shortest and the longest time to live of a consumer
	MaxConsumerTTL    = 24 * time.Hour
	ConsumerRetention = time.Hour // how long a stale consumer is shown

	OneTimeRetention = 24 * time.Hour // how long an expired one-time credential is kept, for retries

	// from a release to its end date; a recipient can delay the end of an old value by this much
	MaxLifetime    = time.Hour
	LifetimeMargin = time.Minute // how long an old value outlives its last end date, for requests that are under way
)

// RoleSecurityEngineer is the one role that Apply knows: at least one enabled user or workload must
// always have it.
const RoleSecurityEngineer = "SecurityEngineer"
