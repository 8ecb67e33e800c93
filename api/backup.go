package api

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/fsm"
)

// Backups makes backups and lists them. Backups are encrypted to the operators' shares, so nobody can read one without them.
type Backups interface {
	Create(ctx context.Context) (fsm.Backup, error)
	List(ctx context.Context) ([]scheduler.Stored, error)
	Destination() string
}

// backupService makes and lists backups.
type backupService struct {
	hizov1.UnimplementedBackupServiceServer
	gate    *gate.Gate
	limits  *Limits
	backups Backups // nil: there is no place for them
}

var errNoPlace = apierror.Newf(hizov1.ReasonInvalid, "this node has no place for backups: set backup.directory or backup.s3 in the configuration of every node")

// CreateBackup makes a backup. One audit record says who asked for it, and a second one that it was made.
func (s *backupService) CreateBackup(ctx context.Context, _ *hizov1.CreateBackupRequest) (*hizov1.Backup, error) {
	if err := s.asked(ctx, policy.BackupCreate); err != nil {
		return nil, err
	}
	made, err := s.backups.Create(ctx)
	if err != nil {
		return nil, ofPlace(err)
	}
	return &hizov1.Backup{
		Name: made.Name, CreatedUnixMs: made.Time, AuditRecords: made.Records, Index: made.Index, Sha256: made.Digest, Place: s.backups.Destination(),
	}, nil
}

// ListBackups lists the backups. What it says of each comes from the backup's file. It verifies nothing of that.
func (s *backupService) ListBackups(ctx context.Context, req *hizov1.ListBackupsRequest) (*hizov1.ListBackupsResponse, error) {
	if err := s.asked(ctx, policy.BackupList); err != nil {
		return nil, err
	}
	list, err := s.backups.List(ctx)
	if err != nil {
		return nil, ofPlace(err)
	}
	newestFirst := sortedAfter(list, req.GetAfter(), func(k scheduler.Stored) string {
		return fmt.Sprintf("%019d %s", math.MaxInt64-max(k.Header.Created, 0), k.Name)
	})
	items, next := fillPage(s.limits.room(s.limits.ListPage), newestFirst, func(k scheduler.Stored) *hizov1.Backup {
		b := &hizov1.Backup{
			Name: k.Name, Size: k.Size, CreatedUnixMs: k.Header.Created, AuditRecords: k.Header.Records, Index: k.Header.Index,
			Cluster: k.Header.Cluster, OperatorsNeeded: uint32(k.Header.Threshold), Operators: uint32(k.Header.Operators),
		}
		if k.Err != nil {
			b.Problem = k.Err.Error()
		}
		return b
	})
	return &hizov1.ListBackupsResponse{Backups: items, Place: s.backups.Destination(), Next: next}, nil
}

// ofPlace tells the client what went wrong at the place of the backups.
func ofPlace(err error) error {
	if place, ok := errors.AsType[*scheduler.DestinationError](err); ok {
		return apierror.Newf(hizov1.ReasonTarget, "%s", place.Error())
	}
	return err
}

// asked authorises and records a call.
func (s *backupService) asked(ctx context.Context, action policy.Action) error {
	_, err := s.gate.Do(ctx, &gate.Call{Subjects: []gate.Subject{gate.OnSystem(action)}})
	if err == nil && s.backups == nil {
		return errNoPlace
	}
	return err
}
