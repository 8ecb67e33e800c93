// Package backup implements BackupService, which creates and lists backups on request. Package
// cluster/backup implements the file format and the schedule.
package backup

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/fsm"
)

// Scheduler creates and lists backups. A backup can be decrypted only with the key holders' shares.
type Scheduler interface {
	Create(ctx context.Context) (fsm.Backup, error)
	List(ctx context.Context) ([]scheduler.Stored, error)
	Destination() string
	Plan(store *fsm.Store) scheduler.Plan
	LastFailure() *scheduler.Failure
}

// Config holds the dependencies of a Service.
type Config struct {
	Gate      *gate.Gate
	Limits    *request.Limits
	Probes    request.Slots // limits the calls that contact another server on demand
	Scheduler Scheduler     // nil if no backup destination is configured
}

// Service implements hizov1.BackupServiceServer.
type Service struct {
	hizov1.UnimplementedBackupServiceServer
	gate    *gate.Gate
	limits  *request.Limits
	probes  request.Slots
	backups Scheduler // nil if no backup destination is configured
}

// New returns the service.
func New(c Config) *Service {
	return &Service{gate: c.Gate, limits: c.Limits, probes: c.Probes, backups: c.Scheduler}
}

var errNoDestination = apierror.Newf(hizov1.ReasonInvalid,
	"this node has no backup destination: set backup.directory or backup.s3 in the configuration of every node")

// CreateBackup creates a backup. One audit record shows who requested the backup, and a second
// records its completion.
func (s *Service) CreateBackup(ctx context.Context, _ *hizov1.CreateBackupRequest) (*hizov1.Backup, error) {
	if _, err := s.authorize(ctx, policy.BackupCreate); err != nil {
		return nil, err
	}
	made, err := s.backups.Create(ctx)
	if err != nil {
		return nil, destinationError(err)
	}
	return &hizov1.Backup{
		Name: made.Name, CreatedUnixMs: made.Time, AuditRecords: made.Records, Index: made.Index, Sha256: made.Digest,
		Destination: s.backups.Destination(),
	}, nil
}

// ListBackups lists the backups. The data comes from the file headers, and is not verified.
func (s *Service) ListBackups(
	ctx context.Context, req *hizov1.ListBackupsRequest,
) (*hizov1.ListBackupsResponse, error) {
	res, err := s.authorize(ctx, policy.BackupList)
	if err != nil {
		return nil, err
	}
	slot, err := s.probes.Acquire(ctx, res.Account, 1)
	if err != nil {
		return nil, err
	}
	defer slot.Release()
	list, err := s.backups.List(ctx)
	if err != nil {
		return nil, destinationError(err)
	}
	newestFirst := request.SortedAfter(list, req.GetAfter(), func(k scheduler.Stored) string {
		return fmt.Sprintf("%019d %s", math.MaxInt64-max(k.Header.Created, 0), k.Name)
	})
	items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), newestFirst,
		func(k scheduler.Stored) *hizov1.Backup {
			b := &hizov1.Backup{
				Name: k.Name, Size: k.Size, CreatedUnixMs: k.Header.Created, AuditRecords: k.Header.Records,
				Index:   k.Header.Index,
				Cluster: k.Header.Cluster, KeyHoldersNeeded: uint32(k.Header.Threshold),
				KeyHolders: uint32(k.Header.KeyHolders),
			}
			if k.Err != nil {
				b.Problem = k.Err.Error()
			}
			return b
		})
	plan := s.backups.Plan(res.Store)
	out := &hizov1.ListBackupsResponse{
		Backups: items, Destination: s.backups.Destination(), Next: next,
		Keep: new(uint32(plan.Keep)), KeepForSeconds: new(int64(plan.KeepFor.Seconds())),
	}
	if spec := plan.Schedule; !plan.Next.IsZero() {
		out.NextUnix, out.Schedule = new(plan.Next.Unix()), &hizov1.KeySchedule{
			EverySeconds: int64(spec.Every.Seconds()), Cron: spec.Cron, Zone: spec.Zone, Window: spec.Window,
		}
	}
	return out, nil
}

// destinationError converts an error from the backup destination for the client.
func destinationError(err error) error {
	if failure, ok := errors.AsType[*scheduler.DestinationError](err); ok {
		return apierror.Newf(hizov1.ReasonTarget, "%s", failure.Error())
	}
	return err
}

// authorize authorizes and audits a call.
func (s *Service) authorize(ctx context.Context, action policy.Action) (*gate.Result, error) {
	res, err := s.gate.Do(ctx, &gate.Call{Subjects: []gate.Subject{gate.OnSystem(action)}})
	if err == nil && s.backups == nil {
		return nil, errNoDestination
	}
	return res, err
}
