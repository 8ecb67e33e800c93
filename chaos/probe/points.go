package probe

// Points are the names of the failpoints at which a process can kill itself. A name says what the
// process has just done, or is about to do. The command chaos/probed inserts the failpoints into
// the source.
var Points = []string{
	// Failpoints in writing the Raft log.
	"log/before-store", "log/stored",
	// Failpoints in applying a Raft entry, which is written as one database batch.
	"apply/before-batch", "apply/after-batch",
	// Failpoints in proposing an entry and responding to the waiting callers.
	"propose/before-raft", "propose/committed",
	// Failpoints in taking a snapshot.
	"snapshot/before-checkpoint", "snapshot/checkpointed", "snapshot/before-rename", "snapshot/renamed",
	"snapshot/published",
	// Failpoints in installing a snapshot from another node.
	"restore/before-current", "restore/current-moved", "restore/adopted",
	// Failpoints in storing a key share and deleting the old one.
	"share/before-write", "share/written", "share/key-destroyed",
	// Failpoints in the leader's distribution of new key shares.
	"deal/proposed", "deal/proven", "deal/committed",
	// Failpoints in rotating the root key.
	"root/before-commit", "root/committed",
	// Failpoints in a secret rotation: before each step, after its call to the target system, and
	// after its commit.
	"rotation/before stage", "rotation/called stage", "rotation/recorded stage",
	"rotation/before apply", "rotation/called apply", "rotation/recorded apply",
	"rotation/before verify", "rotation/called verify", "rotation/recorded verify",
	"rotation/before promote", "rotation/recorded promote",
	"rotation/before grace", "rotation/recorded grace",
	"rotation/before retire", "rotation/called retire", "rotation/recorded retire",
}
