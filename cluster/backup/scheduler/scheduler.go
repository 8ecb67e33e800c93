// Package scheduler creates backups on request, and on a schedule while its node is the leader. It
// stores them in one destination, reads each one back to verify it, and removes old ones.
//
// Each backup file exists only in the destination of the node that created it. Prefer a destination
// that all nodes share, such as a bucket or a network mount. A crash can leave a temporary file
// behind, but never a partial backup.
package scheduler

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/schedule"
	"github.com/hizo/hizo/fsm"
)

// Config configures a Scheduler.
type Config struct {
	Destination backup.Destination
	// Schedule sets when the leader creates backups. The zero Spec disables scheduled backups.
	Schedule schedule.Spec
	// Keep and KeepFor are the retention policy. A backup is removed if it is older than KeepFor
	// and this cluster has at least Keep newer backups. If both are 0, no backup is removed.
	Keep    int
	KeepFor time.Duration

	// Check reads a backup while it is being written, and returns an error if it is not valid. It
	// may be nil.
	Check   func(r io.Reader, store *fsm.Store) error
	Version string // version of this program, written to each backup's header
	Clock   func() time.Time
	Logger  *slog.Logger

	Metrics prometheus.Registerer // if nil, no metrics are registered
}

const removeTimeout = 5 * time.Second

// ErrBusy means that another backup is in progress.
var ErrBusy = errors.New("a backup is already in progress: wait for it (hizo backup list)")

// DestinationError is a failure of the backup destination rather than of the cluster.
type DestinationError struct{ Err error }

func (e *DestinationError) Error() string { return e.Err.Error() }

func (e *DestinationError) Unwrap() error { return e.Err }

// destinationFile hashes and counts what is written, and wraps errors in a DestinationError.
type destinationFile struct {
	backup.File
	sum  hash.Hash
	size int64
}

func (f *destinationFile) Write(b []byte) (int, error) {
	n, err := f.File.Write(b)
	f.sum.Write(b[:n])
	f.size += int64(n)
	if err != nil {
		err = &DestinationError{err}
	}
	return n, err
}

// Scheduler creates, verifies and prunes the backups of one node's cluster.
type Scheduler struct {
	metrics  metrics
	cfg      Config
	log      *slog.Logger
	schedule *schedule.Schedule // nil if scheduled backups are disabled
	busy     sync.Mutex         // held during a backup
	failure  atomic.Pointer[Failure]
}

// Failure is a backup that failed.
type Failure struct {
	Time time.Time
	Err  error
}

// LastFailure returns the failure of this node's last backup, or nil if that backup succeeded or
// there was none.
func (s *Scheduler) LastFailure() *Failure { return s.failure.Load() }

// New returns a Scheduler. It returns an error if the schedule is not valid.
func New(cfg Config) (*Scheduler, error) {
	cfg.Destination = guarded{cfg.Destination}
	s := &Scheduler{cfg: cfg, log: cfg.Logger, metrics: newMetrics(cfg.Metrics)}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.log = s.log.With("component", "backup")
	if s.cfg.Clock == nil {
		s.cfg.Clock = time.Now
	}
	if cfg.Schedule != (schedule.Spec{}) {
		parsed, err := schedule.Parse(cfg.Schedule)
		if err != nil {
			return nil, err
		}
		s.schedule = parsed
	}
	return s, nil
}

// Destination describes where backups are stored.
func (s *Scheduler) Destination() string { return s.cfg.Destination.String() }

// Create creates and verifies a backup, and then prunes old ones. It returns ErrBusy if another
// backup is in progress.
func (s *Scheduler) Create(ctx context.Context, n *cluster.Node) (fsm.Backup, error) {
	if !s.busy.TryLock() {
		return fsm.Backup{}, ErrBusy
	}
	defer s.busy.Unlock()
	start := time.Now()
	made, err := s.create(ctx, n)
	if err != nil {
		if !errors.Is(ctx.Err(), context.Canceled) {
			s.failure.Store(&Failure{s.cfg.Clock(), err})
		}
		s.metrics.failed.Inc()
		return made, err
	}
	s.failure.Store(nil)
	s.metrics.created.Inc()
	s.log.Info("backup created", "name", made.Name, "bytes", made.Bytes, "took",
		time.Since(start).Round(time.Millisecond))
	if err := s.prune(ctx, n, made.Name); err != nil {
		s.log.Error("old backups could not be removed: the next backup tries again", "error", err)
	}
	return made, nil
}

func (s *Scheduler) create(ctx context.Context, n *cluster.Node) (fsm.Backup, error) {
	cl, ok := n.Store().Cluster()
	if !ok {
		return fsm.Backup{}, cluster.ErrNotInitialized
	}
	at := n.Store().Position()
	name := fmt.Sprintf("%s%s-%d%s", prefix(cl), s.cfg.Clock().UTC().Format("20060102T150405Z"), at.Index,
		backup.Suffix)
	file, err := s.cfg.Destination.Create(ctx, name)
	if err != nil {
		return fsm.Backup{}, &DestinationError{err}
	}
	out := &destinationFile{File: file, sum: sha256.New()}
	made, err := s.write(ctx, n, name, out)
	if err != nil {
		file.Abort()
		return fsm.Backup{}, err
	}
	if err := file.Commit(); err != nil {
		file.Abort()
		return fsm.Backup{}, &DestinationError{fmt.Errorf("store the backup: %w", err)}
	}
	if err := s.readBack(ctx, name, out); err != nil {
		// Remove the file that failed verification, so that the retention policy does not treat it
		// as a good backup. Use a short timeout, because shutdown waits for this call and the
		// destination may hang.
		removing, cancel := context.WithTimeout(context.WithoutCancel(ctx), removeTimeout)
		defer cancel()
		err = errors.Join(err, s.cfg.Destination.Remove(removing, name))
		return fsm.Backup{}, &DestinationError{
			fmt.Errorf("the backup %s was written, but it could not be read back and verified: %w", name, err),
		}
	}
	// Record the verification in the replicated state. The schedule and the metrics use the time of
	// the last verified backup.
	if _, err := n.Term().Propose(ctx, &fsm.BackupVerified{Seq: made.Seq}); err != nil {
		return fsm.Backup{}, fmt.Errorf(
			"the backup %s was written and verified, but its record could not be committed: %w", name, err)
	}
	return made, nil
}

// prefix returns the name prefix of a cluster's backups.
func prefix(cl fsm.Cluster) string { return fmt.Sprintf("hizo-%x-", cl.ID[:4]) }

// write writes a backup to `out`, and passes a copy to Config.Check.
func (s *Scheduler) write(ctx context.Context, n *cluster.Node, name string, out io.Writer) (fsm.Backup, error) {
	if s.cfg.Check == nil {
		return n.Backup(ctx, name, s.cfg.Version, out)
	}
	r, w := io.Pipe()
	checked := make(chan error, 1)
	go func() {
		err := s.cfg.Check(r, n.Store())
		_, _ = io.Copy(io.Discard, r) // Check may return early
		checked <- err
	}()
	made, err := n.Backup(ctx, name, s.cfg.Version, io.MultiWriter(out, w))
	w.CloseWithError(err)
	if invalid := <-checked; err == nil && invalid != nil {
		err = fmt.Errorf("the backup %s could not be verified: %w", name, invalid)
	}
	return made, err
}

// readBack checks that the destination returns exactly what was written. It does not parse the
// file, because the destination could return an older backup, or one that exhausts memory.
func (s *Scheduler) readBack(ctx context.Context, name string, written *destinationFile) error {
	r, err := s.cfg.Destination.Open(ctx, name)
	if err != nil {
		return err
	}
	sum := sha256.New()
	_, err = io.Copy(sum, io.LimitReader(pacedReader{r, backup.Pace(ctx)}, written.size+1))
	if err == nil && !bytes.Equal(sum.Sum(nil), written.sum.Sum(nil)) {
		err = fmt.Errorf("%w: the destination returns other bytes than it was given", backup.ErrDamaged)
	}
	return errors.Join(err, r.Close())
}

// pacedReader is a reader that is throttled by backup.Pace.
type pacedReader struct {
	io.Reader
	pace func() error
}

func (p pacedReader) Read(b []byte) (int, error) {
	if err := p.pace(); err != nil {
		return 0, err
	}
	return p.Reader.Read(b)
}

// Stored is a file in the backup destination.
type Stored struct {
	backup.Entry
	Header backup.Header // only its numbers, Cluster and Origin
	Err    error         // error from reading the file's header
}

// List reads the headers of all backups, newest first. It does not verify them.
func (s *Scheduler) List(ctx context.Context) ([]Stored, error) {
	list, err := s.cfg.Destination.List(ctx)
	if err != nil {
		return nil, &DestinationError{err}
	}
	out := make([]Stored, 0, len(list))
	for _, e := range list {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		h, err := s.readHeader(ctx, e.Name)
		// Keep little of each file, because the destination chooses their number and their content.
		h.Name, h.Version, h.Root, h.Deal, h.Key = "", "", nil, nil, nil
		h.Cluster, h.Origin = clip(h.Cluster, 100), clip(h.Origin, 100)
		if err != nil {
			err = errors.New(clip(err.Error(), 500))
		}
		out = append(out, Stored{Entry: e, Header: h, Err: err})
	}
	slices.SortFunc(out, func(a, b Stored) int {
		return cmp.Or(cmp.Compare(b.Header.Created, a.Header.Created), strings.Compare(b.Name, a.Name))
	})
	return out, nil
}

// clip returns a copy of up to `size` bytes of text.
func clip(text string, size int) string {
	return strings.Clone(strings.ToValidUTF8(text[:min(len(text), size)], ""))
}

func (s *Scheduler) readHeader(ctx context.Context, name string) (backup.Header, error) {
	r, err := s.cfg.Destination.Open(ctx, name)
	if err != nil {
		return backup.Header{}, err
	}
	defer r.Close()
	in, err := backup.NewReader(r)
	if err != nil {
		return backup.Header{}, err
	}
	return in.Header(), nil
}

// prune removes expired backups, and writes an audit record before each removal. It never removes
// the backup that was just created, or a file whose name or header belongs to another cluster.
//
// If this cluster was restored from a backup, prune also keeps the backups from before the restore.
// A copy that is restored for a disaster recovery test has the same cluster ID and bucket as
// production, and would otherwise delete the production backups.
func (s *Scheduler) prune(ctx context.Context, n *cluster.Node, made string) error {
	if s.cfg.Keep <= 0 && s.cfg.KeepFor <= 0 {
		return nil
	}
	list, err := s.List(ctx)
	if err != nil {
		return err
	}
	cl, _ := n.Store().Cluster()
	mine := slices.DeleteFunc(list, func(e Stored) bool {
		return e.Err != nil || !strings.HasPrefix(e.Name, prefix(cl)) || e.Header.Cluster != fmt.Sprintf("%x", cl.ID) ||
			e.Header.Origin != cluster.OriginOf(cl)
	})
	oldest := s.cfg.Clock().Add(-s.cfg.KeepFor).UnixMilli()
	for i, e := range mine {
		if i < s.cfg.Keep || s.cfg.KeepFor > 0 && e.Header.Created > oldest || e.Name == made {
			continue
		}
		_, err := n.Term().Propose(ctx, nil, fsm.Audit{
			Action: "backup.drop", Resource: "cluster", Decision: fsm.Allowed, Detail: "name=" + e.Name,
		})
		if err == nil {
			err = s.cfg.Destination.Remove(ctx, e.Name)
		}
		if err != nil {
			return err
		}
		s.log.Info("old backup removed", "name", e.Name)
	}
	return nil
}
