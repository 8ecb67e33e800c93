// Package keeper makes backups: when somebody asks for one, and on schedule while its node leads. It keeps them in one place,
// reads each back after it was written, and removes old ones.
//
// The state says when the newest backup was made (fsm.Backup), so a new leader knows that. But the file is in the place that is
// configured at the node that made it. So the best place is one that all nodes share: a bucket, or a mounted directory. A crash
// leaves at most an unfinished file, never one with the name of a backup.
package keeper

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/meter"
	"github.com/hizo/hizo/cluster/schedule"
	"github.com/hizo/hizo/fsm"
)

// Config of a Keeper.
type Config struct {
	Place backup.Place
	// Schedule says when the leader makes backups by itself; the zero Spec: never.
	Schedule schedule.Spec
	// The keeper removes a backup that is older than KeepFor if there are Keep newer ones of this cluster. Both 0: it removes
	// none.
	Keep    int
	KeepFor time.Duration

	// Check reads a backup to its end, and returns an error if the backup is not what the cluster wrote. nil: no check.
	Check   func(r io.Reader, store *fsm.Store) error
	Version string // of this program; the files name it
	Clock   func() time.Time
	Logger  *slog.Logger
}

// ErrBusy says that another backup is under way.
var ErrBusy = errors.New("a backup is being made already: wait for it (hizo backup list)")

// PlaceError says that the place for backups failed, and not the cluster.
type PlaceError struct{ Err error }

func (e *PlaceError) Error() string { return e.Err.Error() }

func (e *PlaceError) Unwrap() error { return e.Err }

// placed marks errors of the place while the cluster writes a backup.
type placed struct{ backup.File }

func (p placed) Write(b []byte) (int, error) {
	n, err := p.File.Write(b)
	if err != nil {
		err = &PlaceError{err}
	}
	return n, err
}

// Keeper makes and keeps backups of one node's cluster.
type Keeper struct {
	Made, Failed meter.Counter // backups since the process began

	cfg      Config
	log      *slog.Logger
	schedule *schedule.Schedule // nil: none
	busy     sync.Mutex         // held while a backup is made
}

// New makes a keeper. It returns an error if the schedule is not valid.
func New(cfg Config) (*Keeper, error) {
	k := &Keeper{cfg: cfg, log: cfg.Logger}
	if k.log == nil {
		k.log = slog.New(slog.DiscardHandler)
	}
	k.log = k.log.With("component", "backup")
	if k.cfg.Clock == nil {
		k.cfg.Clock = time.Now
	}
	if cfg.Schedule != (schedule.Spec{}) {
		s, err := schedule.Parse(cfg.Schedule)
		if err != nil {
			return nil, err
		}
		k.schedule = s
	}
	return k, nil
}

// Place names where backups are kept.
func (k *Keeper) Place() string { return k.cfg.Place.String() }

// Create makes a backup now.
func (k *Keeper) Create(ctx context.Context, n *cluster.Node) (fsm.Backup, error) {
	if !k.busy.TryLock() {
		return fsm.Backup{}, ErrBusy
	}
	defer k.busy.Unlock()
	start := time.Now()
	made, err := k.create(ctx, n)
	if err != nil {
		k.Failed.Add(1)
		return made, err
	}
	k.Made.Add(1)
	k.log.Info("backup made", "name", made.Name, "bytes", made.Bytes, "took", time.Since(start).Round(time.Millisecond))
	if err := k.prune(ctx, n, made.Name); err != nil {
		k.log.Error("old backups could not be removed: the next backup tries again", "error", err)
	}
	return made, nil
}

func (k *Keeper) create(ctx context.Context, n *cluster.Node) (fsm.Backup, error) {
	cl, ok := n.Store().Cluster()
	if !ok {
		return fsm.Backup{}, cluster.ErrNotInitialised
	}
	at := n.Store().Position()
	name := fmt.Sprintf("%s%s-%d%s", prefix(cl), k.cfg.Clock().UTC().Format("20060102T150405Z"), at.Index, backup.Suffix)
	file, err := k.cfg.Place.Create(ctx, name)
	if err != nil {
		return fsm.Backup{}, &PlaceError{err}
	}
	made, err := n.Backup(ctx, name, k.cfg.Version, placed{file})
	if err != nil {
		file.Abort()
		return fsm.Backup{}, err
	}
	if err := file.Commit(); err != nil {
		file.Abort()
		return fsm.Backup{}, &PlaceError{fmt.Errorf("keep the backup: %w", err)}
	}
	if err := k.check(ctx, n, name); err != nil {
		// A file that does not verify must not count among the backups to keep.
		err = errors.Join(err, k.cfg.Place.Remove(context.WithoutCancel(ctx), name))
		return fsm.Backup{}, &PlaceError{fmt.Errorf("the backup %s was written, but it could not be read back and verified: %w", name, err)}
	}
	// The schedule and the metrics go by this record.
	if _, err := n.Term().Propose(ctx, &fsm.BackupKept{Seq: made.Seq}); err != nil {
		return fsm.Backup{}, fmt.Errorf("the backup %s was written and verified, but its record could not be committed: %w", name, err)
	}
	return made, nil
}

// prefix begins the names of a cluster's backups.
func prefix(cl fsm.Cluster) string { return fmt.Sprintf("hizo-%x-", cl.ID[:4]) }

func (k *Keeper) check(ctx context.Context, n *cluster.Node, name string) error {
	if k.cfg.Check == nil {
		return nil
	}
	r, err := k.cfg.Place.Open(ctx, name)
	if err != nil {
		return err
	}
	return errors.Join(k.cfg.Check(paced{r, backup.Pace(ctx)}, n.Store()), r.Close())
}

// paced reads at the pace of a backup.
type paced struct {
	io.Reader
	pace func() error
}

func (p paced) Read(b []byte) (int, error) {
	if err := p.pace(); err != nil {
		return 0, err
	}
	return p.Reader.Read(b)
}

// Kept is a file in the place for backups.
type Kept struct {
	backup.Entry
	Header backup.Header
	Err    error // why its header is unreadable
}

// List reads the headers of all backups, newest first. It does not verify them.
func (k *Keeper) List(ctx context.Context) ([]Kept, error) {
	list, err := k.cfg.Place.List(ctx)
	if err != nil {
		return nil, &PlaceError{err}
	}
	out := make([]Kept, 0, len(list))
	for _, e := range list {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		h, err := k.header(ctx, e.Name)
		out = append(out, Kept{Entry: e, Header: h, Err: err})
	}
	slices.SortFunc(out, func(a, b Kept) int {
		if a.Header.Created != b.Header.Created {
			return int(max(-1, min(1, b.Header.Created-a.Header.Created)))
		}
		return strings.Compare(b.Name, a.Name)
	})
	return out, nil
}

func (k *Keeper) header(ctx context.Context, name string) (backup.Header, error) {
	r, err := k.cfg.Place.Open(ctx, name)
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

// prune removes backups that are too old, each after an audit record. It never removes the backup that was just made, nor a
// file whose name or header names another cluster. It also leaves backups from before a restore: a cluster that was restored
// for a drill has the name and the bucket of the real cluster.
func (k *Keeper) prune(ctx context.Context, n *cluster.Node, made string) error {
	if k.cfg.Keep <= 0 && k.cfg.KeepFor <= 0 {
		return nil
	}
	list, err := k.List(ctx)
	if err != nil {
		return err
	}
	cl, _ := n.Store().Cluster()
	mine := slices.DeleteFunc(list, func(e Kept) bool {
		return e.Err != nil || !strings.HasPrefix(e.Name, prefix(cl)) || e.Header.Cluster != fmt.Sprintf("%x", cl.ID) ||
			e.Header.Origin != cluster.OriginOf(cl)
	})
	oldest := k.cfg.Clock().Add(-k.cfg.KeepFor).UnixMilli()
	for i, e := range mine {
		if i < k.cfg.Keep || k.cfg.KeepFor > 0 && e.Header.Created > oldest || e.Name == made {
			continue
		}
		_, err := n.Term().Propose(ctx, nil, fsm.Audit{Action: "backup.drop", Resource: "cluster", Decision: fsm.Allowed, Detail: "name=" + e.Name})
		if err == nil {
			err = k.cfg.Place.Remove(ctx, e.Name)
		}
		if err != nil {
			return err
		}
		k.log.Info("old backup removed", "name", e.Name)
	}
	return nil
}
