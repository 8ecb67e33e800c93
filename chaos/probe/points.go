package probe

// Points are the names of the failpoints at which a process can kill itself. A name says what the
// process has just done, or is about to do. Package probed inserts the failpoints into the source.
var Points = []string{
	// Writing to Raft's log.
	"log/before-store", "log/stored",
	// Applying an entry, which is one batch in the database.
	"apply/before-batch", "apply/after-batch",
	// Proposing an entry, and responding to the waiting callers.
	"propose/before-raft", "propose/committed",
	// Taking a snapshot.
	"snapshot/before-checkpoint", "snapshot/checkpointed", "snapshot/before-rename", "snapshot/renamed",
	"snapshot/published",
	// Installing a snapshot from another node.
	"restore/before-current", "restore/current-moved", "restore/adopted",
	// Storing a share, and deleting an old one.
	"share/before-write", "share/written", "share/key-destroyed",
	// Resharing, on the leader.
	"deal/proposed", "deal/proven", "deal/committed",
	// Rotating the root key.
	"root/before-commit", "root/committed",
	// Steps of a rotation: before a step, after the call to the target, and after the step is
	// committed.
	"rotation/before stage", "rotation/called stage", "rotation/recorded stage",
	"rotation/before apply", "rotation/called apply", "rotation/recorded apply",
	"rotation/before verify", "rotation/called verify", "rotation/recorded verify",
	"rotation/before promote", "rotation/recorded promote",
	"rotation/before grace", "rotation/recorded grace",
	"rotation/before retire", "rotation/called retire", "rotation/recorded retire",
}
