package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/db"
	"github.com/hizo/hizo/fsm/snapshot"
)

// A backup is an export of the whole state (see Store.Export). The Backup command records that a
// backup was created. The BackupVerified command records that the backup file was read back. A
// restore loads the backup on one node, which then starts a new cluster (see
// Store.BootstrapRestored).

// These are the actions in the audit records for backups and restores. Offline verifiers trust the
// Detail field of these records, so Apply generates that field itself instead of taking it from the
// command.
const (
	ActionBackup  = "backup"
	ActionRestore = "restore"
)

// ObjBackup is the database key of the newest Backup.
const ObjBackup = "backup"

// Backup describes a backup, and is also the command that records one. The command's audit record
// contains the backup file's digest. The next signed checkpoint of the audit log therefore
// authenticates the file too.
type Backup struct {
	Name    string
	Digest  []byte // SHA-256 of the backup file, excluding the audit log proof appended to it
	MAC     []byte // MAC of Digest, under a key derived from the root key
	Bytes   uint64
	Index   uint64 // Raft index of the backed-up state
	Records uint64 // number of audit records in the backup

	// Apply sets the following fields.
	Time    int64
	Seq     uint64 // number of this backup's audit record
	Changed uint64

	Verified      int64 // creation time of the newest backup that was read back and verified; 0 if none
	VerifiedBytes uint64
}

// BackupVerified records that the newest backup is complete and was read back. This needs a
// separate command, because the Backup command is committed before the backup file is completely
// written.
type BackupVerified struct {
	Seq uint64 // the Seq field of the Backup that was verified
}

func (o *Backup) changed() uint64 { return o.Changed }

// detail returns the Detail text of the backup's audit record. Verifiers check the backup file
// against this text.
func (o *Backup) detail() string {
	return "name=" + o.Name + " sha256=" + hex.EncodeToString(o.Digest) + " mac=" + hex.EncodeToString(o.MAC) +
		" bytes=" + strconv.FormatUint(o.Bytes, 10) + " records=" + strconv.FormatUint(o.Records, 10) +
		" index=" + strconv.FormatUint(o.Index, 10)
}

// LastBackup returns this cluster's newest backup, or false if there is none.
func (s *Store) LastBackup() (Backup, bool) { return read[Backup](s, ObjBackup) }

func (b *Backup) apply(t *tx) outcome {
	if !isSegment(b.Name) || strings.ContainsAny(b.Name, " \n\t") || len(b.Digest) != sha256.Size ||
		len(b.MAC) != sha256.Size ||
		b.Records == 0 || b.Records > t.audit.Size() || b.Index >= t.index {
		return reject(CodeInvalid)
	}
	made := *b
	made.Time, made.Seq, made.Changed = t.time, t.audit.Size(), t.index
	made.Verified, made.VerifiedBytes = 0, 0
	if before := find[Backup](t, ObjBackup); before != nil {
		made.Verified, made.VerifiedBytes = before.Verified, before.VerifiedBytes
	}
	t.put(ObjBackup, &made)
	out := done()
	out.detail = made.detail()
	out.Value = made
	return out
}

func (b *BackupVerified) apply(t *tx) outcome {
	have := find[Backup](t, ObjBackup)
	if have == nil || have.Seq != b.Seq {
		return reject(CodeNotFound)
	}
	kept := *have
	kept.Verified, kept.VerifiedBytes, kept.Changed = have.Time, have.Bytes, t.index
	t.put(ObjBackup, &kept)
	return done()
}

// Restore describes one restore of this cluster from a backup.
type Restore struct {
	ID     []byte // 8 random bytes, which become part of the audit log's name
	Record uint64 // number of the restore's audit record
	// Time is the cluster time of the restore. Single-use login credentials (assertions) issued up
	// to this time are rejected. They may have been used after the backup was taken, and the
	// restored state would have no record of that use.
	Time int64
}

const restoreIDSize = 8

// BootstrapParams holds the parameters of Store.BootstrapRestored.
type BootstrapParams struct {
	// Cluster is the updated cluster object, with its MAC. The last element of Cluster.Restored
	// must describe this restore.
	Cluster Cluster
	Member  Member // the new cluster's only member; must be approved and have a MAC
	History uint64 // a new, nonzero ID for the event history, which makes watching clients resynchronize
	Time    int64  // new cluster time; must not precede the backup's time
	Detail  string // extra text for the Detail field of the restore's audit record

	PrivateGeneration uint32 // generation of the key that encrypted Private
	Private           []byte // encrypted part of the audit record
}

// droppedAtRestore lists the key prefixes that a restore deletes. They cover credentials, cluster
// members and proposed changes to audit sinks. These objects are unsafe to restore, because they
// may have been used, revoked or removed after the backup was taken.
var droppedAtRestore = []string{
	"token/", "secretid/", "enrolment/", "link/", "jointoken/", prefixCertificate, "member/", prefixDeal,
	prefixSinkChange, ObjAccess, prefixOrigin + "secretid/", prefixOrigin + "jointoken/",
	prefixOrigin + prefixCertificate, prefixAuthors + "member/",
}

// BootstrapRestored turns a restored state into that of a single-node cluster, and adds an audit
// record. It acts like the first entry of a new Raft log: the index and the term advance by one.
// Call it before passing the store to Raft. It is deliberately not a Raft command, because a
// compromised leader could use such a command to make itself the only member.
//
// It returns snapshot.ErrOtherCluster if a.Cluster is not the state's cluster, an error that names
// any other invalid field, or Pebble's error.
func (s *Store) BootstrapRestored(a BootstrapParams) error {
	s.applying.Lock()
	defer s.applying.Unlock()
	last := len(a.Cluster.Restored) - 1
	switch {
	case last < 0 || len(a.Cluster.Restored[last].ID) != restoreIDSize ||
		a.Cluster.Restored[last].Record != s.auditSize:
		return errors.New("bootstrap restored state: the last of Cluster.Restored is not this restore")
	case a.Time < s.time || a.Cluster.Restored[last].Time != a.Time:
		return errors.New(
			"bootstrap restored state: Time is before the backup, or differs from that in Cluster.Restored")
	case a.History == 0 || a.History == s.history:
		return errors.New("bootstrap restored state: History must be a new number")
	case !isSegment(a.Member.ID) || len(a.Member.Key) == 0 || !a.Member.Approved || a.Member.Quarantined:
		return errors.New("bootstrap restored state: Member must be approved and have an id and a key")
	}
	t := newTx(s, s.position.Index+1, s.position.Term+1)
	if have := t.cluster(); have == nil || have.ID != a.Cluster.ID {
		return snapshot.ErrOtherCluster
	}
	t.time = a.Time
	t.resetForRestore(&a)
	t.cmd = Command{Principal: "node/" + a.Member.ID, Audits: []Audit{{
		Action: ActionRestore, Resource: "cluster", Decision: Allowed,
		Detail: signerDetail(&a.Cluster, &a.Member) + " " + a.Detail, Generation: a.PrivateGeneration,
		Private: a.Private,
	}}}
	t.kind = t.cmd.Kind()
	out := done()
	t.writeAuditRecords(&out)
	t.writeEvents()
	t.setUint64(keyHistory, a.History)
	t.must(batchOf(t).Delete([]byte(localConfiguration), pebble.NoSync))
	t.setUint64(localRestored, t.index)
	t.commit()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.history = a.History
	s.cache.Clear()
	s.sweeps = sweeps{}
	return db.Pebble(s.db).Flush()
}

// resetForRestore stages the state changes of BootstrapRestored.
func (t *tx) resetForRestore(a *BootstrapParams) {
	for _, prefix := range droppedAtRestore {
		for name := range t.names(prefix, "") {
			t.del(name)
		}
		t.accept()
	}

	c := a.Cluster
	c.Deal, c.PendingDeal, c.RetiredBelow, c.Sealed, c.Changed = 0, 0, 0, false, t.index
	t.put(ObjCluster, &c)
	m := a.Member
	m.Joined, m.Changed = t.index, t.index
	t.put(ObjMember(m.ID), &m)
	t.putVoters(m.ID)
	t.accept()
	t.putSigners()

	// Schedule a rotation of the root key, because the old cluster's nodes still hold shares that
	// unlock it.
	t.updateKeyRotation(KeyRoot, func(k *KeyRotation) { k.Due = t.time })
	// Cancel any pending rotation of the nodes' key shares, because the restore has discarded those
	// shares.
	t.finishKeyRotation(KeyNodeShares)
	t.accept()

	// Revoke all leases, so that the temporary database users created for them are dropped.
	for _, terms := range all[leaseTerms](t, prefixLeaseTerms) {
		t.revokeLeases(LeasesOfRole, leaseRoleOf(terms.Role.Vault, terms.Role.Name))
		t.accept()
	}

	// Pause all secret rotations until an operator has reviewed them, because the external servers
	// may have newer credentials than the backup. A rotation that was in progress when the backup
	// was taken still completes, because the backup contains the new secret value.
	for _, have := range all[Rotation](t, "rotation/") {
		r := *have
		r.Paused, r.Requested, r.Changed = true, false, t.index
		r.Reset = r.Reset && r.inProgress()
		t.put(ObjRotation(r.Vault, r.Path), &r)
	}
	t.accept()
}

// Export is a stream of the whole state as of one Raft entry, in the snapshot format that
// Store.Restore accepts. The Bytes field is the stream's length. Reading fails with
// snapshot.ErrDamaged if a file does not match its checksum.
type Export struct {
	io.ReadCloser
	At      Position
	Time    int64  // cluster time of the exported state
	Records uint64 // number of audit records
	Bytes   int64
}

// ExportOptions reduces the load that an export puts on a running node. Both fields may be nil.
type ExportOptions struct {
	// Snapshots holds this store's Raft snapshots. The export reuses their file checksums.
	Snapshots *snapshot.Store
	// Pace is called before each file read. It can block to throttle the export, or return an error
	// to abort it.
	Pace func() error
}

// Export returns a consistent copy of the state, without blocking Apply. The caller must close the
// result. Until then, any other call to Export blocks. Export returns an error if the store is
// closed. It also returns errors from opts.Pace, Pebble and the file system.
func (s *Store) Export(opts ExportOptions) (*Export, error) {
	s.exporting.Lock()
	dir := s.dir.Join(db.ExportDir)
	done := func() {
		if err := s.dir.FS.RemoveAll(dir); err != nil {
			s.log.Error("remove the files of an export; the next start tries again", "error", err)
		}
		s.exporting.Unlock()
	}
	e, err := s.export(dir, opts, done)
	if err != nil {
		done()
		return nil, fmt.Errorf("export the state: %w", err)
	}
	return e, nil
}

func (s *Store) export(dir string, opts ExportOptions, done func()) (*Export, error) {
	if err := s.dir.FS.RemoveAll(dir); err != nil {
		return nil, err
	}
	d, err := s.flushUpTo(s.Position().RestoreID, 0, 0)
	if err != nil {
		return nil, err
	}
	err = db.Pebble(d).Checkpoint(dir)
	d.Release()
	if err != nil {
		return nil, err
	}
	e, err := s.exportOf(dir)
	if err != nil {
		return nil, err
	}
	cluster, _ := s.Cluster()
	src := snapshot.Source{
		FS: s.dir.FS, Dir: dir, Cluster: cluster.ID, Index: e.At.Index, Term: e.At.Term, Pace: opts.Pace, Done: done,
	}
	if opts.Snapshots != nil {
		src.Known = opts.Snapshots.Checksums(d.Name())
	}
	if e.ReadCloser, e.Bytes, err = snapshot.NewStream(src); err != nil {
		return nil, err
	}
	return e, nil
}

// exportOf reads the Raft position, cluster time and audit log size from the Pebble checkpoint in
// dir. The values are consistent, because a checkpoint never contains a partially applied Raft
// entry.
func (s *Store) exportOf(dir string) (*Export, error) {
	d, err := db.OpenReadOnly(s.dir, db.ExportDir)
	if err != nil {
		return nil, err
	}
	at, errAt := loadPosition(d)
	now, errTime := loadUint64(d, keyTime)
	size, errSize := loadUint64(d, keySize)
	err = errors.Join(errAt, errTime, errSize, d.Close(), s.dir.FS.RemoveAll(s.dir.FS.PathJoin(dir, "LOCK")))
	return &Export{At: at, Time: int64(now), Records: size}, err
}
