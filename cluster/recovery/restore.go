package recovery

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/internal/checkpoint"
	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/logstore"
	"github.com/hizo/hizo/crypto/durable"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/snapshot"
)

// restoreDir is the staging directory of a restore, inside the data directory. A restore writes all
// files there, and then moves them into the data directory. It moves raft.db last. So if raft.db is
// still in the staging directory, the restore was interrupted, and the node does not start.

const restoreDir = "restore"

var (
	// ErrInvalidBackup means that a backup cannot be restored here, or that its content is wrong.
	ErrInvalidBackup = errors.New("the backup was not restored, and nothing was changed")
	// ErrRolledBack means that the restore would lose audit records, and the operator has not
	// accepted that loss.
	ErrRolledBack = errors.New("the backup was not restored, and nothing was changed: audit records would be lost")
	// ErrInterrupted means that a restore did not finish, and has to be repeated.
	ErrInterrupted = errors.New("a restore into this data directory was interrupted: run hizod restore again")
)

// Head is an audit log checkpoint that was stored outside the cluster.
type Head struct {
	Size uint64
	Root []byte
	Time int64 // cluster time of the checkpoint, Unix milliseconds
}

// RestoreRequest describes a restore. The caller must have verified the backup and computed its
// Digest.
type RestoreRequest struct {
	Open   func() (io.ReadCloser, error) // opens the backup file for reading from the start
	Digest [32]byte
	// OwnCheckpoint is the result of audit.BackupReport.OwnCheckpoint for the verified backup.
	OwnCheckpoint []byte
	// secret reconstructed from the key holders' Shamir shares (Deal.Combine); the caller wipes it
	Seed   secret.Bytes
	Shares []int // numbers of the Shamir shares that were used; written to the audit record

	Checkpoint *Head // latest checkpoint stored outside the cluster, or nil
	// Waiver is the operator's reason for overriding a safety check: restoring without an external
	// audit log checkpoint, or restoring although audit records will be lost. It is written to the
	// audit log.
	Waiver string

	// current time according to an independent clock, entered by the operator; may be zero (see
	// CheckRestoreTime)
	ConfirmedTime time.Time
}

// Restored is the result of a restore.
type Restored struct {
	// sequence number of the restore's audit record; all earlier records come from the backup
	Record  uint64
	Leaf    []byte   // Merkle leaf of the restore's audit record
	Earlier [][]byte // Merkle leaves of the audit records of earlier restores
	// Lost is the number of audit records that the restore is known to have lost. It excludes
	// records written after the newest audit log checkpoint.
	Lost uint64
}

// maxWaiver is the maximum length of RestoreRequest.Waiver, in bytes.
const maxWaiver = 200

// Restore restores a backup into cfg.DataDir, which becomes the first node of the restored cluster.
// The nodes of the old cluster are no longer members. Restore returns ErrInvalidBackup,
// ErrRolledBack or ErrRestoreTime if a check fails, and cluster.ErrAlreadyInitialized if the
// directory already belongs to a cluster member.
func Restore(ctx context.Context, cfg replica.Config, req RestoreRequest) (Restored, error) {
	if cfg.ID == "" || cfg.DataDir == "" || cfg.Seal == nil {
		return Restored{}, errors.New("a restore needs an ID, a DataDir and a Seal")
	}
	cfg.SetDefaults()
	if len(req.Waiver) > maxWaiver || strings.ContainsFunc(req.Waiver, func(r rune) bool {
		return r < ' ' || r > '~' || r == '"'
	}) {
		return Restored{},
			fmt.Errorf("%w: the reason of the waiver must be one line of at most %d ASCII characters without quotes",
				ErrInvalidBackup, maxWaiver)
	}
	if err := CheckRestorable(cfg.DataDir); err != nil {
		return Restored{}, err
	}
	if err := replica.ProbeSeal(ctx, cfg.Seal); err != nil {
		return Restored{}, err
	}
	dir := filepath.Join(cfg.DataDir, restoreDir)
	if errors.Is(FinishRestore(cfg.DataDir), ErrInterrupted) {
		// Clean up after an interrupted restore. Delete the staging directory last: as long as it
		// exists, the files in the data directory are known to be incomplete.
		if err := removeParts(cfg.DataDir); err != nil {
			return Restored{}, err
		}
	}
	if err := os.RemoveAll(dir); err != nil {
		return Restored{}, err
	}
	for _, d := range []string{dir, filepath.Join(dir, "state"), filepath.Join(dir, "snapshots")} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			return Restored{}, err
		}
	}
	r := &restorer{cfg: cfg, req: req, dir: dir}
	if err := r.run(ctx); err != nil {
		return Restored{}, errors.Join(err, os.RemoveAll(dir))
	}
	return r.result, r.publish()
}

type restorer struct {
	cfg    replica.Config
	req    RestoreRequest
	dir    string
	header backup.Header
	store  *fsm.Store
	time   RestoreTime
	result Restored
}

func (r *restorer) run(ctx context.Context) (err error) {
	r.store, err = fsm.Open(fsm.Options{Dir: filepath.Join(r.dir, "state"), Logger: r.cfg.Logger, Halt: r.cfg.Halt})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.store.Close()) }()
	proof, err := r.loadBackup(ctx)
	if err != nil {
		return err
	}
	cl, err := r.checkState()
	if err != nil {
		return err
	}
	root, err := r.openRoot(cl, proof)
	if err != nil {
		return err
	}
	defer root.Wipe()
	ring, err := keys.OpenKeyring(root, cl, keys.KeyLoader(r.store))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrInvalidBackup, err)
	}
	defer ring.Close()
	if err := r.checkHead(); err != nil {
		return err
	}
	if r.time, err = CheckRestoreTime(r.cfg.Clock(), r.store.Time(), r.req.Checkpoint,
		r.req.ConfirmedTime); err != nil {
		return err
	}
	if err := r.resetMembership(ctx, cl, ring); err != nil {
		return err
	}
	return r.writeRaftFiles()
}

// loadBackup decrypts the backup and loads it into the state store. It returns the integrity proof
// at the end of the backup file.
func (r *restorer) loadBackup(ctx context.Context) (p backup.Proof, err error) {
	file, err := r.req.Open()
	if err != nil {
		return p, err
	}
	defer file.Close()
	in, err := backup.NewReader(contextReader{ctx, file})
	if err != nil {
		return p, err
	}
	r.header = in.Header()
	keyHolders, err := keyring.KeyHolderKey(r.req.Seed)
	if err != nil {
		return p, err
	}
	state, err := in.Body(keyHolders)
	if err != nil {
		return p, fmt.Errorf("%w: %w", ErrInvalidBackup, err)
	}
	if err := r.store.Restore(io.NopCloser(state)); err != nil {
		return p, fmt.Errorf("%w: %w", ErrInvalidBackup, err)
	}
	if err := in.Skip(); err != nil {
		return p, err
	}
	p, digest, err := in.Proof()
	if err == nil && digest != r.req.Digest {
		err = fmt.Errorf("%w: the file is not the one that was verified", ErrInvalidBackup)
	}
	return p, err
}

// checkState checks that the restored state matches both the backup's signed header and this node's
// configuration.
func (r *restorer) checkState() (fsm.Cluster, error) {
	cl, ok := r.store.Cluster()
	no := func(format string, args ...any) (fsm.Cluster, error) {
		return cl, fmt.Errorf("%w: "+format, append([]any{ErrInvalidBackup}, args...)...)
	}
	switch {
	case !ok:
		return no("it contains no cluster")
	case fmt.Sprintf("%x", cl.ID) != r.header.Cluster:
		return no("its header names cluster %s, but its state is of cluster %x", r.header.Cluster, cl.ID)
	case cl.Development && !r.cfg.Development:
		return no("it is of a development cluster of hizod dev: set development: true in the configuration to restore it")
	case cl.RequireHardware && r.cfg.Seal.Kind() == seal.Software:
		return no("its cluster requires seals in hardware: configure the PKCS#11 token of this node")
	case r.store.AuditSize() != r.header.Records:
		return no("it has %d audit records, but its header says %d", r.store.AuditSize(), r.header.Records)
	}
	root, err := r.store.TreeRoot(r.header.Records)
	if err != nil {
		return cl, err
	}
	if !bytes.Equal(root[:], r.header.Root) {
		return no("its audit records differ from those that the members signed")
	}
	return cl, nil
}

// openRoot decrypts the root key and uses it to verify the backup's MAC, which only the cluster can
// compute.
func (r *restorer) openRoot(cl fsm.Cluster, p backup.Proof) (keyring.Root, error) {
	deal, err := keys.KeyHolderDeal(cl)
	if err != nil {
		return keyring.Root{}, err
	}
	root, err := keyring.OpenForKeyHolders(r.req.Seed, cl.KeyHolderRoot, keyring.Context{
		Cluster: cl.ID, Generation: cl.RootGeneration, Deal: deal.ID,
	})
	if err != nil {
		return keyring.Root{}, fmt.Errorf("%w: %w", ErrInvalidBackup, err)
	}
	mac, err := keyring.BackupMAC(root, cl.ID, r.req.Digest[:])
	if err == nil && !bytes.Equal(mac, p.MAC) {
		err = fmt.Errorf("%w: its MAC was not made with the root key of this cluster", ErrInvalidBackup)
	}
	if err != nil {
		root.Wipe()
		return keyring.Root{}, err
	}
	return root, nil
}

// checkHead compares the restored audit log with the checkpoint that was stored outside the
// cluster.
func (r *restorer) checkHead() (err error) {
	size, head := r.store.AuditSize(), r.req.Checkpoint
	r.result.Lost, err = CheckRollback(size, r.req.OwnCheckpoint, head, r.req.Waiver)
	if err != nil || head == nil || head.Size > size {
		return err
	}
	root, err := r.store.TreeRoot(head.Size)
	if errors.Is(err, fsm.ErrPruned) {
		return fmt.Errorf("%w: the checkpoint covers %d records, and the backup has only those from %d on: pass a newer checkpoint, "+
			"or none and --waive REASON", ErrInvalidBackup, head.Size, r.store.AuditFirst())
	}
	if err == nil && !bytes.Equal(root[:], head.Root) {
		err = fmt.Errorf("%w: its audit log differs from the checkpoint at record %d", ErrInvalidBackup, head.Size)
	}
	return err
}

// CheckRollback returns how many audit records a restore would lose. It compares `records`, the
// size of the backup's audit log, with `head`, a checkpoint stored outside the cluster. If `waiver`
// is empty, it returns an error when records would be lost or head is nil. A non-empty waiver is
// the operator's reason for restoring anyway.
//
// The backup's own record does not count as lost if it is the only one, which is the case if the
// root of head is `own` (see RestoreRequest.OwnCheckpoint). The restore's record repeats its digest.
func CheckRollback(records uint64, own []byte, head *Head, waiver string) (lost uint64, err error) {
	switch {
	case head == nil && waiver == "":
		return 0, fmt.Errorf("%w: without a checkpoint kept outside, nothing shows whether this is the newest backup: "+
			"pass the newest one (--checkpoint FILE), or say why there is none (--waive REASON)", ErrRolledBack)
	case head == nil, head.Size <= records, head.Size == records+1 && own != nil && bytes.Equal(head.Root, own):
		return 0, nil
	case waiver == "":
		return 0, fmt.Errorf("%w: the backup has %d records, and the checkpoint kept outside has %d, so %d would be lost. Look for a newer backup, "+
			"or give them up (--waive REASON). Keep exports of the old log, which can still be verified", ErrRolledBack,
			records, head.Size, head.Size-records)
	}
	return head.Size - records, nil
}

// resetMembership rewrites the restored state so that this node is the only member.
func (r *restorer) resetMembership(ctx context.Context, cl fsm.Cluster, ring *keyring.Keyring) error {
	id := make([]byte, 8)
	rand.Read(id)
	old, size := checkpoint.OriginOf(cl), r.store.AuditSize()
	next := cl
	next.Restored = append(slices.Clone(cl.Restored), fsm.Restore{
		ID: id, Record: size, Time: r.time.Begins.UnixMilli(),
	})
	public, err := x509.MarshalPKIXPublicKey(r.cfg.Seal.Identity().Public())
	if err != nil {
		return fmt.Errorf("this node's identity key: %w", err)
	}
	m := fsm.Member{
		ID: r.cfg.ID, PeerAddr: r.cfg.AdvertisePeer, ClientAddr: r.cfg.AdvertiseClient,
		Key: public, SealKind: string(r.cfg.Seal.Kind()), Approved: true, Level: fsm.HighestLevel,
	}
	servingKeys, err := keys.OpenServingKeys(ctx, r.cfg)
	if err != nil {
		return err
	}
	serving, err := servingKeys.SaveAndOffer(ctx)
	if err != nil {
		return err
	}
	if m.ClientCert, err = keys.SignNodeCertificates(ring, cl.CA, m, serving, nil, r.time.Clock); err != nil {
		return err
	}
	if m.MAC, err = replica.ComputeMAC(ring, next, m); err != nil {
		return err
	}
	if next.MAC, err = replica.ComputeMAC(ring, next, next); err != nil {
		return err
	}
	a := fsm.BootstrapParams{
		Cluster: next, Member: m, History: max(binary.BigEndian.Uint64(id), 1), Time: r.time.Begins.UnixMilli(),
		Detail: fmt.Sprintf("origin=%s after=%s records=%d root=%x backup=%x %s", checkpoint.OriginOf(next), old, size,
			r.header.Root, r.req.Digest, r.auditDetail()),
	}
	if err := r.store.BootstrapRestored(a); err != nil {
		return err
	}
	r.result.Record = size
	for _, earlier := range cl.Restored {
		leaf, err := r.store.AuditLeaf(earlier.Record)
		if err != nil {
			return err
		}
		r.result.Earlier = append(r.result.Earlier, leaf)
	}
	r.result.Leaf, err = r.store.AuditLeaf(size)
	return err
}

// auditDetail returns the detail text of the restore's audit record. It lists the key holders, the
// checkpoint and the operator's waiver.
func (r *restorer) auditDetail() string {
	var who []string
	for _, i := range r.req.Shares {
		who = append(who, strconv.Itoa(i))
	}
	text := "key-holders=" + strings.Join(who, ",")
	if h := r.req.Checkpoint; h != nil {
		text += fmt.Sprintf(" checkpoint=%d lost=%d", h.Size, r.result.Lost)
	}
	if !r.req.ConfirmedTime.IsZero() {
		text += " time=confirmed"
	}
	if r.req.Waiver != "" {
		text += fmt.Sprintf(" waived=%q", r.req.Waiver)
	}
	return text
}

// writeRaftFiles creates Raft's initial files: a snapshot in which this node is the only voter, and
// an empty log with the current term.
func (r *restorer) writeRaftFiles() error {
	snaps, err := r.store.OpenSnapshots(snapshot.Options{Dir: filepath.Join(r.dir, "snapshots"), Logger: r.cfg.Logger})
	if err != nil {
		return err
	}
	at := r.store.Position()
	alone := raft.Configuration{Servers: []raft.Server{{
		Suffrage: raft.Voter, ID: raft.ServerID(r.cfg.ID), Address: raft.ServerAddress(r.cfg.ID),
	}}}
	sink, err := snaps.Create(1, at.Index, at.Term, alone, at.Index, nil)
	if err != nil {
		return err
	}
	point, err := r.store.Snapshot()
	if err != nil {
		return err
	}
	defer point.Release()
	if err := point.Persist(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	logs, err := logstore.Open(filepath.Join(r.dir, "raft.db"), logstore.Config{
		Snapshot: snaps.Newest, Exit: r.cfg.Halt, Logger: r.cfg.Logger,
	})
	if err != nil {
		return err
	}
	// Start at the snapshot's term, so that the first election uses a higher one.
	return errors.Join(logs.SetUint64([]byte("CurrentTerm"), at.Term), logs.Close())
}

// restoredParts are the files and directories that a restore creates, in the order in which they
// are moved.
var restoredParts = []string{"state", "snapshots", logstore.JournalPath("raft.db"), "raft.db"}

func removeParts(dataDir string) error {
	for _, part := range restoredParts {
		if err := os.RemoveAll(filepath.Join(dataDir, part)); err != nil {
			return err
		}
	}
	return durable.SyncDir(dataDir)
}

func (r *restorer) publish() error {
	if err := removeParts(r.cfg.DataDir); err != nil {
		return err
	}
	if err := durable.SyncDir(r.dir); err != nil {
		return err
	}
	for _, part := range restoredParts {
		if err := os.Rename(filepath.Join(r.dir, part), filepath.Join(r.cfg.DataDir, part)); err != nil {
			return err
		}
		if err := durable.SyncDir(r.cfg.DataDir); err != nil {
			return err
		}
	}
	return FinishRestore(r.cfg.DataDir)
}

// FinishRestore removes the leftovers of a completed restore. It returns ErrInterrupted if a
// restore did not complete.
func FinishRestore(dataDir string) error {
	dir := filepath.Join(dataDir, restoreDir)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if _, err := os.Stat(filepath.Join(dir, "raft.db")); err == nil {
		return ErrInterrupted
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.RemoveAll(dir)
}

// CheckRestorable returns an error if a data directory belongs to a cluster member or is in use by
// a server. The directory of a server that was never initialized is accepted.
func CheckRestorable(dataDir string) error {
	if err := replica.CheckFormat(dataDir); err != nil {
		return err
	}
	if errors.Is(FinishRestore(dataDir), ErrInterrupted) {
		return nil // the other files come from the interrupted restore
	}
	for _, name := range []string{
		replica.SeedsFile, replica.HeadFile, replica.MembersFile, replica.GossipFile, replica.RecoveryFile,
	} {
		if _, err := os.Lstat(filepath.Join(dataDir, name)); !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s exists: %w", filepath.Join(dataDir, name), replica.ErrAlreadyInitialized)
		}
	}
	if _, err := os.Stat(filepath.Join(dataDir, "raft.db")); err == nil {
		logs, err := logstore.Open(filepath.Join(dataDir, "raft.db"), logstore.Config{Exit: func(error) {}})
		if err != nil {
			return fmt.Errorf("check whether this node is in use (stop hizod server first): %w", err)
		}
		last, err := logs.LastIndex()
		if err := errors.Join(err, logs.Close()); err != nil {
			return err
		}
		if last > 0 {
			return replica.ErrAlreadyInitialized
		}
	}
	for _, name := range []string{"state", "snapshots"} {
		if used, err := hasClusterData(filepath.Join(dataDir, name), name); used || err != nil {
			return errors.Join(err, replica.ErrAlreadyInitialized)
		}
	}
	return nil
}

// hasClusterData reports whether a directory holds cluster data, and not just the files that a
// server creates before it is initialized.
func hasClusterData(dir, name string) (bool, error) {
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if name == "snapshots" {
		list, err := os.ReadDir(dir)
		return len(list) > 0, err
	}
	store, err := fsm.Open(fsm.Options{Dir: dir, Halt: func(error) {}})
	if err != nil {
		return true, err
	}
	_, has := store.Cluster()
	return has || store.Position().Index > 0, store.Close()
}

// contextReader is a reader that fails once ctx is done.
type contextReader struct {
	ctx context.Context
	io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, context.Cause(r.ctx)
	}
	return r.Reader.Read(p)
}
