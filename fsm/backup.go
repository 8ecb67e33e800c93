package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/db"
	"github.com/hizo/hizo/fsm/snapshot"
)

// A backup is an export of the whole state (Export). The Raft log records that the backup was
// created (Backup) and that it was read back (BackupVerified). A restore loads the export on one
// node, which then bootstraps a new cluster from it (BootstrapRestored).

// Actions of audit records about backups and restores. Apply writes the details of these records,
// because offline verifiers trust them.
const (
	ActionBackup  = "backup"
	ActionRestore = "restore"
)

// ObjBackup is the key of the newest Backup.
const ObjBackup = "backup"

// Backup describes a backup, and is the command that records one. Its audit record contains the
// file's digest, so the signatures on the next checkpoint also authenticate the file.
type Backup struct {
	Name    string
	Digest  []byte // SHA-256 of the file, without the proof at its end
	MAC     []byte // MAC of Digest, under a key derived from the root key
	Bytes   uint64
	Index   uint64 // Raft index of the backed-up state
	Records uint64 // number of audit records in the backup

	// Set by Apply.
	Time    int64
	Seq     uint64 // number of this backup's audit record
	Changed uint64

	Verified      int64 // Time of the newest backup that was read back and verified; 0: none yet
	VerifiedBytes uint64
}

// BackupVerified records that the newest backup is complete and was read back. It is separate from
// Backup, which is committed before the end of the file is written.
type BackupVerified struct {
	Seq uint64 // Seq of the verified Backup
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
	Time   int64  // cluster time of the restore; single-use assertions issued until then are rejected
}

const restoreIDSize = 8

// BootstrapParams holds the parameters of Store.BootstrapRestored.
type BootstrapParams struct {
	Cluster Cluster // updated Cluster with its MAC; Restored must end with this restore
	Member  Member  // the new cluster's only member, approved, with its MAC
	History uint64  // a new event history number, so that watchers resynchronize
	Time    int64   // new cluster time; must not precede the backup's time
	Detail  string  // appended to the signer in the audit record's detail

	PrivateGeneration uint32 // key generation of Private
	Private           []byte // private part of the audit record
}

// droppedAtRestore lists the key prefixes that a restore deletes: credentials, members and proposed
// sink changes. These objects may have been used, revoked or removed after the backup was taken.
var droppedAtRestore = []string{
	"token/", "secretid/", "enrolment/", "jointoken/", prefixCertificate, "member/", prefixDeal, prefixSinkChange,
	ObjAccess, prefixOrigin + "secretid/", prefixOrigin + "jointoken/", prefixOrigin + prefixCertificate,
}

// BootstrapRestored turns a restored state into that of a single-node cluster, and adds an audit
// record. It acts like the first entry of a new log: the index and the term advance by one. Call it
// before passing the store to Raft. It is not a log command, because a leader could then make
// itself the only member.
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
	for name := range t.names(prefixExpiry, "") {
		expires := func(prefix string) bool { return strings.HasPrefix(name[len(prefixExpiry)+8:], prefix) }
		if slices.ContainsFunc(droppedAtRestore, expires) {
			t.del(name)
		}
	}
	t.accept()
	c := a.Cluster
	c.Deal, c.PendingDeal, c.RetiredBelow, c.Sealed, c.Changed = 0, 0, 0, false, t.index
	t.put(ObjCluster, &c)
	m := a.Member
	m.Joined, m.Changed = t.index, t.index
	t.put(ObjMember(m.ID), &m)
	t.putVoters(m.ID)
	t.accept()
	t.putSigners()

	// The old nodes' shares still unlock the backup's root key, so it must be rotated.
	t.updateKeyRotation(KeyRoot, func(k *KeyRotation) { k.Due = t.time })
	t.finishKeyRotation(KeyNodeShares) // the restore has discarded all node shares
	t.accept()

	// The database users that the leases created still exist. Revoking the leases drops those
	// users.
	for _, terms := range all[leaseTerms](t, prefixLeaseTerms) {
		t.revokeLeases(LeasesOfRole, leaseRoleOf(terms.Role.Vault, terms.Role.Name))
		t.accept()
	}

	// Targets may have newer credentials than the backup, so rotations are paused until an operator
	// has reviewed them. An attempt in progress still completes, because the backup contains its
	// value.
	for _, have := range all[Rotation](t, "rotation/") {
		r := *have
		r.Paused, r.Requested, r.Changed = true, false, t.index
		r.Reset = r.Reset && r.inProgress()
		t.put(ObjRotation(r.Vault, r.Path), &r)
	}
	t.accept()
}

// Export is a snapshot stream of the whole state as of one entry, which Store.Restore accepts.
// Bytes is its length. Reading fails with snapshot.ErrDamaged if a file does not match its
// checksum.
type Export struct {
	io.ReadCloser
	At      Position
	Time    int64  // cluster time
	Records uint64 // number of audit records
	Bytes   int64
}

// ExportOptions reduces the load that an export puts on a running node. Both fields may be nil.
type ExportOptions struct {
	Snapshots *snapshot.Store // this store's snapshots, whose table checksums are reused
	Pace      func() error    // called before each file read; may block, and an error aborts the export
}

// Export returns a consistent copy of the state while Apply continues. It blocks until the previous
// export is closed, so the caller must close the result. It returns an error if the store is
// closed, the error of opts.Pace, and those of Pebble and the file system.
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

// exportOf reads the position, cluster time and audit log size from a Pebble checkpoint. A
// checkpoint never contains a partially applied entry.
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
