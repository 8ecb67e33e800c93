package api_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/recovery"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// backedUp creates an in-memory backup of a running cluster.
func backedUp(t *testing.T, c *clustertest.Cluster) (file []byte, trust audit.Trust) {
	t.Helper()
	var b bytes.Buffer
	for {
		_, err := c.Leader().Backup(t.Context(), "b1", "test", &b)
		if err == nil {
			break
		}
		if notLeader := (*cluster.NotLeaderError)(nil); !errors.As(err, &notLeader) &&
			!errors.Is(err, cluster.ErrRootKeyRotated) {
			t.Fatal(err)
		}
		b.Reset()
	}
	trust, err := cluster.TrustOf(c.Leader().Store())
	if err != nil {
		t.Fatal(err)
	}
	return b.Bytes(), trust
}

func verifyBackup(file []byte, trust audit.Trust) (audit.BackupReport, error) {
	return audit.VerifyBackup(bytes.NewReader(file), trust)
}

// seedOf combines key shares, as `hizod restore` does.
func seedOf(t *testing.T, h backup.Header, list ...shares.Share) secret.Bytes {
	t.Helper()
	var deal shares.Deal
	if err := deal.UnmarshalBinary(h.Deal); err != nil {
		t.Fatal(err)
	}
	seed, err := deal.Combine(list)
	if err != nil {
		t.Fatal(err)
	}
	return seed
}

// restoreInto restores a backup into the directory of a stopped, uninitialized node.
func restoreInto(
	t *testing.T, n *clustertest.Node, file []byte, report audit.BackupReport, seed secret.Bytes,
	change func(*recovery.RestoreRequest),
) (recovery.Restored, error) {
	t.Helper()
	req := recovery.RestoreRequest{
		Open:   func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(file)), nil },
		Digest: report.Digest, Seed: seed, Shares: []int{1, 2}, Waiver: "a test",
		OwnCheckpoint: report.OwnCheckpoint(),
	}
	if change != nil {
		change(&req)
	}
	s, err := software.Open(filepath.Join(n.Dir, "seal"))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	return recovery.Restore(t.Context(), cluster.Config{
		ID: n.ID, DataDir: filepath.Join(n.Dir, "data"), AdvertisePeer: n.Addr(), AdvertiseClient: "x:1", Seal: s,
	}, req)
}

// End-to-end restore: back up a three-node cluster, restore it on another machine with the key
// holders' shares, and grow it into a cluster again.
func TestBackupComesBack(t *testing.T) {
	t.Parallel()
	old := apitest.Start(t, apitest.Options{})
	old.Vault("ml")
	old.Put("ml", "db", "password", "canary-backup-value")
	hash := must(auth.ParseToken(auth.AccessToken, old.Engineer.Token)).Hash()
	if _, ok := old.Leader().Store().Token(hash[:]); !ok {
		t.Fatal("the old cluster does not have the token")
	}
	file, trust := backedUp(t, old.Cluster)
	if bytes.Contains(file, []byte("canary-backup-value")) || bytes.Contains(file, []byte("ml/db")) {
		t.Error("the file shows what it holds")
	}
	report, err := verifyBackup(file, trust)
	if err != nil {
		t.Fatal(err)
	}
	seed := seedOf(t, report.Header, old.Shares[0], old.Shares[2])

	fresh := clustertest.New(t, clustertest.Options{Nodes: 1})
	n := fresh.Nodes[0]
	fresh.Stop(n)
	done, err := restoreInto(t, n, file, report, seed, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := restoreInto(t, n, file, report, seed, nil); !errors.Is(err, cluster.ErrAlreadyInitialized) {
		t.Errorf("a second restore into the same node: %v", err)
	}
	fresh.ID, fresh.Shares = old.ID, old.Shares
	fresh.Restart(n)
	if !n.Status().Sealed {
		t.Error("the restored node has keys before anybody unsealed it")
	}
	leader := fresh.Leader()
	for _, i := range []int{1, 2} {
		text, err := old.Shares[i].Text()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := leader.Keys().SubmitShare(t.Context(), text); err != nil {
			t.Fatal(err)
		}
	}
	fresh.Await("the root key to be renewed", func() bool {
		cl, _ := n.Store().Cluster()
		return cl.RootGeneration == 2 && !n.Status().Sealed
	})
	if at := n.Store().Position(); at.Term <= report.Header.Term+1 {
		t.Errorf("the log goes on in term %d, the restored state ended in %d", at.Term, report.Header.Term+1)
	}
	if s, ok := n.Store().Secret("ml", "db"); !ok || s.Current != 1 {
		t.Errorf("the secret: %+v", s)
	}
	if _, ok := n.Store().Token(hash[:]); ok {
		t.Error("a token of the old cluster lives")
	}
	if m := n.Store().Members(); len(m) != 1 || m[0].ID != n.ID {
		t.Errorf("members: %+v", m)
	}

	// The restored cluster starts a new audit log, which is linked to the old cluster only by the
	// audit record of the restore. Backups of the restored cluster therefore fail verification
	// against the old cluster's trust file.
	next, _ := backedUp(t, fresh)
	if _, err := verifyBackup(next, trust); err == nil || !strings.Contains(err.Error(), "restored from a backup") {
		t.Errorf("with the old trust: %v", err)
	}
	trust.Restores = append(trust.Restores, audit.LeafHash(done.Leaf))
	again, err := verifyBackup(next, trust)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(again.Header.Origin, report.Header.Origin+"/") ||
		again.Header.Records <= report.Header.Records {
		t.Errorf("origin %s with %d records, before %s with %d", again.Header.Origin, again.Header.Records,
			report.Header.Origin, report.Header.Records)
	}
	if _, err := verifyBackup(file, trust); err != nil {
		t.Errorf("the old backup with the new trust: %v", err)
	}

	// New nodes can join, and get the restored history.
	other := fresh.Add()
	fresh.Join(other)
	fresh.Approve(other.ID)
	fresh.Await("the newcomer to have the state", func() bool {
		cl, ok := other.Store().Cluster()
		return ok && len(cl.Restored) == 1 && other.Store().EventsEnd().History == n.Store().EventsEnd().History
	})
}

// Verification needs no key to detect a changed byte, a truncated file, or a backup that does not
// match the trust anchor. This holds even if an attacker recomputes the checksum.
func TestDamagedBackupIsRejected(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 1, KeyHolders: 3, Threshold: 2})
	file, trust := backedUp(t, c)
	if _, err := verifyBackup(file, trust); err != nil {
		t.Fatal(err)
	}
	ending := len("sha256 ") + 64 + 1
	fixChecksum := func(b []byte) []byte {
		body := b[:len(b)-ending]
		return fmt.Appendf(bytes.Clone(body), "sha256 %x\n", sha256.Sum256(body))
	}
	rng := rand.New(rand.NewPCG(1, 2))
	proofAt := bytes.LastIndexByte(file[:len(file)-ending-1], '\n')
	for i := range 300 {
		at := rng.IntN(len(file))
		switch {
		case i < 60:
			at = i * 30 // offsets in the magic number and the header
		case i < 120:
			at = len(file) - 1 - (i - 60) // offsets in the checksum and the end of the proof
		case i < 200:
			at = proofAt + rng.IntN(len(file)-proofAt)
		}
		at = min(at, len(file)-1)
		bad := bytes.Clone(file)
		bad[at] ^= 1 << rng.IntN(8)
		if _, err := verifyBackup(bad, trust); err == nil {
			t.Fatalf("byte %d of %d changed: verified", at, len(file))
		}
		if at < len(file)-ending {
			if _, err := verifyBackup(fixChecksum(bad), trust); err == nil {
				t.Fatalf("byte %d of %d changed and the checksum mended: verified", at, len(file))
			}
		}
		if _, err := verifyBackup(file[:at], trust); !errors.Is(err, backup.ErrDamaged) {
			t.Fatalf("cut at %d: %v", at, err)
		}
	}
	// Replace each letter and digit of the proof with another that keeps the JSON and base64 valid.
	for at := proofAt + 1; at < len(file)-ending; at++ {
		bad := bytes.Clone(file)
		switch c := bad[at]; {
		case c >= '0' && c < '9', c >= 'a' && c < 'z', c >= 'A' && c < 'Z':
			bad[at]++
		case c == '9', c == 'z', c == 'Z':
			bad[at]--
		default:
			continue
		}
		if _, err := verifyBackup(fixChecksum(bad), trust); err == nil {
			t.Fatalf("%q for %q in the proof: verified", file[at-10:at+10], bad[at-10:at+10])
		}
	}
	if _, err := verifyBackup(append(bytes.Clone(file), '\n'), trust); !errors.Is(err, backup.ErrDamaged) {
		t.Errorf("a byte behind the end: %v", err)
	}
	other := trust
	other.Genesis[0] ^= 1
	if _, err := verifyBackup(file, other); err == nil {
		t.Error("another first record: verified")
	}
	other = trust
	other.Cluster = strings.Repeat("ab", 16)
	if _, err := verifyBackup(file, other); err == nil || !strings.Contains(err.Error(), "the trust file is for abab") {
		t.Errorf("another cluster: %v", err)
	}
}

func addAuditRecord(t *testing.T, c *clustertest.Cluster) {
	t.Helper()
	if _, err := c.Leader().Term().Propose(t.Context(), nil,
		fsm.Audit{Action: "test", Resource: "cluster", Decision: fsm.Allowed}); err != nil {
		t.Fatal(err)
	}
}

// writerFunc is an io.Writer that calls a function.
type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// A backup cannot contain its own audit record. That record alone needs no waiver, but any other does.
func TestRestoreWithCheckpointAfterBackup(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 1, KeyHolders: 3, Threshold: 2})
	var file []byte
	var trust audit.Trust
	var report audit.BackupReport
	verify := func() {
		var err error
		if report, err = verifyBackup(file, trust); err != nil {
			t.Fatal(err)
		}
	}
	headAfter := func(records uint64) *recovery.Head {
		root, err := c.Leader().Store().TreeRoot(report.Header.Records + records)
		if err != nil {
			t.Fatal(err)
		}
		return &recovery.Head{Size: report.Header.Records + records, Root: root[:]}
	}
	fresh := clustertest.New(t, clustertest.Options{Nodes: 1})
	fresh.Stop(fresh.Nodes[0])
	restore := func(what string, head *recovery.Head, want error) {
		seed := seedOf(t, report.Header, c.Shares[0], c.Shares[1])
		done, err := restoreInto(t, fresh.Nodes[0], file, report, seed, func(r *recovery.RestoreRequest) {
			r.Waiver, r.Checkpoint = "", head
		})
		if !errors.Is(err, want) || done.Lost != 0 {
			t.Fatalf("%s: %v with %d lost records, want %v", what, err, done.Lost, want)
		}
	}

	_, trust = backedUp(t, c)
	if _, err := c.Leader().Backup(t.Context(), "busy", "test", writerFunc(func(p []byte) (int, error) {
		if len(file) == 0 {
			addAuditRecord(t, c)
		}
		file = append(file, p...)
		return len(p), nil
	})); err != nil {
		t.Fatal(err)
	}
	verify()
	restore("one record that is not the backup's", headAfter(1), recovery.ErrRolledBack)
	restore("a record during the backup", headAfter(report.State.Size-report.Header.Records), recovery.ErrRolledBack)

	for report.State.Size != report.Header.Records+1 { // until no task of the node has written a record in between
		file, _ = backedUp(t, c)
		verify()
	}
	addAuditRecord(t, c)
	restore("a record after the backup", headAfter(2), recovery.ErrRolledBack)
	forked := headAfter(1)
	forked.Root[0] ^= 1
	restore("another record in the place of the backup's", forked, recovery.ErrRolledBack)
	restore("only the backup's record", headAfter(1), nil)
}

// A rejected restore leaves no files behind.
func TestRestoreRejects(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 1, KeyHolders: 3, Threshold: 2})
	first, trust := backedUp(t, c)
	addAuditRecord(t, c)
	file, _ := backedUp(t, c)
	report, err := verifyBackup(file, trust)
	if err != nil {
		t.Fatal(err)
	}
	before, err := verifyBackup(first, trust)
	if err != nil {
		t.Fatal(err)
	}
	seed := seedOf(t, report.Header, c.Shares[0], c.Shares[1])
	root, err := c.Leader().Store().TreeRoot(report.Header.Records)
	if err != nil {
		t.Fatal(err)
	}
	head := &recovery.Head{Size: report.Header.Records, Root: root[:]}
	tomorrow := &recovery.Head{Size: head.Size, Root: head.Root, Time: time.Now().Add(24 * time.Hour).UnixMilli()}

	fresh := clustertest.New(t, clustertest.Options{Nodes: 1})
	n := fresh.Nodes[0]
	fresh.Stop(n)
	for _, test := range []struct {
		name   string
		file   []byte
		report audit.BackupReport
		change func(*recovery.RestoreRequest)
		want   error
	}{
		{"nothing kept outside, no waiver", file, report, func(r *recovery.RestoreRequest) {
			r.Waiver = ""
		}, recovery.ErrRolledBack},
		{"older than the checkpoint, no waiver", first, before, func(r *recovery.RestoreRequest) {
			r.Waiver, r.Checkpoint = "", head
		}, recovery.ErrRolledBack},
		{"another log than the checkpoint's, in spite of the waiver", file, report, func(r *recovery.RestoreRequest) {
			r.Checkpoint = &recovery.Head{Size: head.Size, Root: make([]byte, 32)}
		}, recovery.ErrInvalidBackup},
		{"another file than the one that was verified", first, report, nil, recovery.ErrInvalidBackup},
		{"another seed", file, report, func(r *recovery.RestoreRequest) {
			r.Seed = secret.Random(r.Seed.Len())
		}, recovery.ErrInvalidBackup},
		{"a checkpoint of tomorrow", file, report, func(r *recovery.RestoreRequest) {
			r.Checkpoint = tomorrow
		}, recovery.ErrRestoreTime},
		{"another time than the clock's", file, report, func(r *recovery.RestoreRequest) {
			r.ConfirmedTime = time.Now().Add(time.Hour)
		}, recovery.ErrRestoreTime},
		{"a waiver of two lines", file, report, func(r *recovery.RestoreRequest) {
			r.Waiver = "a\nb"
		}, recovery.ErrInvalidBackup},
		{"its MAC is of another root key", withMAC(t, file), report, nil, recovery.ErrInvalidBackup},
		{"a file that ends", file[:len(file)/2], report, nil, backup.ErrDamaged},
	} {
		if _, err := restoreInto(t, n, test.file, test.report, seed, test.change); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", test.name, err, test.want)
		}
		if err := recovery.CheckRestorable(filepath.Join(n.Dir, "data")); err != nil {
			t.Fatalf("%s: it left something: %v", test.name, err)
		}
	}
	// The restore must fail if files from another cluster remain in the data directory. Otherwise
	// the restored node would act on those files: it would contact the other cluster's seed nodes,
	// record that cluster's recovery, and remove the nodes that it had lost.
	for _, left := range []string{"seeds", "head", "members", "gossip", "recovery"} {
		path := filepath.Join(n.Dir, "data", left)
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := restoreInto(t, n, file, report, seed, nil); !errors.Is(err, cluster.ErrAlreadyInitialized) {
			t.Errorf("over a left %s: %v", left, err)
		}
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
	// The directory of a running cluster member is rejected.
	if err := recovery.CheckRestorable(filepath.Join(c.Nodes[0].Dir, "data")); err == nil {
		t.Error("a node that runs may be overwritten")
	}

	// If the backup is at least as new as the given audit checkpoint, no audit records are lost, so
	// the restore needs no waiver (an explicit acceptance of the loss). For an older backup, the
	// restore records the number of lost records in the audit log.
	if _, err := restoreInto(t, n, file, report, seed, func(r *recovery.RestoreRequest) {
		r.Waiver, r.Checkpoint = "", head
	}); err != nil {
		t.Fatal(err)
	}
	another := clustertest.New(t, clustertest.Options{Nodes: 1})
	another.Stop(another.Nodes[0])
	done, err := restoreInto(t, another.Nodes[0], first, before, seed, func(r *recovery.RestoreRequest) {
		r.Checkpoint, r.ConfirmedTime = tomorrow, time.Now()
	})
	if err != nil {
		t.Fatal(err)
	}
	if want := head.Size - before.Header.Records; done.Lost != want || want == 0 {
		t.Errorf("%d records are lost, want %d", done.Lost, want)
	}
	leaf, err := audit.ParseLeaf(done.Leaf)
	if err != nil || leaf.Action != fsm.ActionRestore ||
		!strings.Contains(leaf.Detail, fmt.Sprintf("lost=%d time=confirmed waived=%q", done.Lost, "a test")) {
		t.Errorf("the record of the restore: %+v, %v", leaf, err)
	}
}

// withMAC returns the backup file with its MAC altered. The rest of the backup's proof stays
// consistent.
func withMAC(t *testing.T, file []byte) []byte {
	t.Helper()
	begin := bytes.LastIndex(file, []byte(`"mac":"`))
	if begin < 0 {
		t.Fatal("no MAC is in the file")
	}
	forged := bytes.Clone(file)
	if at := begin + len(`"mac":"`); forged[at] == 'A' {
		forged[at] = 'B'
	} else {
		forged[at] = 'A'
	}
	forged = forged[:bytes.LastIndex(forged, []byte("sha256 "))]
	return fmt.Appendf(forged, "sha256 %x\n", sha256.Sum256(forged))
}

// A restore that was interrupted while moving its files restarts from the beginning.
func TestInterruptedRestore(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 1, KeyHolders: 1, Threshold: 1})
	file, trust := backedUp(t, c)
	report, err := verifyBackup(file, trust)
	if err != nil {
		t.Fatal(err)
	}
	seed := seedOf(t, report.Header, c.Shares[0])
	fresh := clustertest.New(t, clustertest.Options{Nodes: 1})
	n := fresh.Nodes[0]
	fresh.Stop(n)
	if _, err := restoreInto(t, n, file, report, seed, nil); err != nil {
		t.Fatal(err)
	}
	data := filepath.Join(n.Dir, "data")
	if err := errors.Join(os.Mkdir(filepath.Join(data, "restore"), 0o700),
		os.Rename(filepath.Join(data, "raft.db"), filepath.Join(data, "restore", "raft.db"))); err != nil {
		t.Fatal(err)
	}
	if err := fresh.TryRestart(n); !errors.Is(err, recovery.ErrInterrupted) {
		t.Errorf("a node starts on half a restore: %v", err)
	}
	fresh.Stop(n)
	if _, err := restoreInto(t, n, file, report, seed, func(r *recovery.RestoreRequest) {
		r.Digest[0]++
	}); !errors.Is(err, recovery.ErrInvalidBackup) {
		t.Errorf("another file: %v", err)
	}
	// The failed restore cleaned up after the interrupted one, so a new restore succeeds.
	if _, err := restoreInto(t, n, file, report, seed, nil); err != nil {
		t.Fatal(err)
	}
	fresh.Restart(n)
	fresh.Leader()
}

// BackupService authorizes and audits a call before doing anything else.
func TestBackupNeedsARole(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	bob := c.User("bob")
	if _, err := bob.Backups().CreateBackup(t.Context(),
		&hizov1.CreateBackupRequest{}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("bob: %v", err)
	}
	if _, err := bob.Backups().ListBackups(t.Context(),
		&hizov1.ListBackupsRequest{}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("bob: %v", err)
	}
	if _, err := c.Engineer.Backups().CreateBackup(t.Context(),
		&hizov1.CreateBackupRequest{}); apitest.Reason(err) != hizov1.ReasonInvalid ||
		!strings.Contains(err.Error(), "backup.directory") {
		t.Errorf("no place: %v", err)
	}
	found, err := c.Engineer.Audit().Search(t.Context(), &hizov1.SearchRequest{
		Action: "backup.create", Limit: 10, SinceUnixMs: time.Now().Add(-time.Hour).UnixMilli(),
	})
	if err != nil || len(found.GetRecords()) != 2 {
		t.Errorf("records of the tries: %v, %v", found.GetRecords(), err)
	}
}

// After a recovery from quorum loss, most of the nodes that signed earlier audit checkpoints are
// gone, so they cannot vouch for the new membership. A backup of the recovered cluster therefore
// passes verification only if the verifier explicitly trusts the recovery. The same is true of
// audit exports.
func TestBackupAfterRecovery(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 3})
	keep := c.Leader()
	if _, err := keep.Backup(t.Context(), "a", "test", io.Discard); err != nil { // makes all three members sign a checkpoint with the current membership
		t.Fatal(err)
	}
	var lost []string
	for _, n := range slices.Clone(c.Nodes) {
		if n != keep {
			lost = append(lost, n.ID)
			c.Kill(n)
		}
	}
	c.Kill(keep)
	key, err := software.Open(filepath.Join(keep.Dir, "seal"))
	if err != nil {
		t.Fatal(err)
	}
	o, err := recovery.OpenOffline(t.Context(), keep.ID, filepath.Join(keep.Dir, "data"), key, nil)
	if err != nil {
		t.Fatal(err)
	}
	plan, err := o.Plan(recovery.Request{Abandon: lost, By: "alice", Reason: "fire"})
	if err == nil {
		err = o.Apply(t.Context(), plan, time.Now())
	}
	if err := errors.Join(err, o.Close(), key.Close()); err != nil {
		t.Fatal(err)
	}
	c.Nodes = []*clustertest.Node{keep}
	c.Restart(keep)
	c.Await("the lost ones to be removed", func() bool { return keep.IsLeader() && len(keep.Store().Members()) == 1 })
	for _, share := range c.Shares[:2] {
		text, err := share.Text()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := keep.Keys().SubmitShare(t.Context(), text); err != nil {
			t.Fatal(err)
		}
	}
	c.Await("the cluster to be unsealed", func() bool { return !keep.Status().Sealed })

	file, trust := backedUp(t, c)
	r, _ := keep.Store().Recovery()
	recovery, err := keep.Store().AuditLeaf(r.Records[0])
	if err != nil {
		t.Fatal(err)
	}
	trust.Restores = nil
	if _, err := verifyBackup(file, trust); err == nil {
		t.Error("it verifies for whoever knows nothing of the recovery")
	}
	trust.Restores = append(trust.Restores, audit.LeafHash(recovery))
	if _, err := verifyBackup(file, trust); err != nil {
		t.Error(err)
	}
}

// When a cluster shrinks from two members to one, only the remaining member signs, which does not
// prove that both members agreed to the change. Verifying a later backup therefore requires a trust
// file from the one-node cluster.
func TestBackupAfterShrinkingToOne(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	last := c.Leader()
	var old audit.Trust
	for _, n := range slices.Clone(c.Nodes) {
		if n == last {
			continue
		}
		_, old = backedUp(t, c) // makes all remaining members sign a checkpoint
		before, _ := last.Store().Cluster()
		c.Must(fsm.Command{
			Principal: "user/test", Body: &fsm.MemberRemove{ID: n.ID},
			Audits: []fsm.Audit{{Action: "remove", Resource: "node/" + n.ID, Decision: fsm.Allowed}},
		})
		c.Await("the root key to be rotated", func() bool {
			now, _ := last.Store().Cluster()
			return now.RootGeneration > before.RootGeneration
		})
		c.Kill(n)
	}
	file, trust := backedUp(t, c)
	if _, err := verifyBackup(file, old); err == nil || !strings.Contains(err.Error(), "the others can't confirm it") {
		t.Errorf("for whoever knows nothing of the removal: %v", err)
	}
	if _, err := verifyBackup(file, trust); err != nil {
		t.Error(err)
	}
}
