package rotation

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

const (
	maxFollows         = 256         // maximum number of open Follow streams per node
	followPollInterval = time.Second // interval at which a stream polls the consumers and rechecks permissions
)

// Follow streams the state of one rotation. It rechecks the caller's permissions just before
// sending each update.
func (s *Service) Follow(
	req *hizov1.RotationRequest, stream grpc.ServerStreamingServer[hizov1.FollowRotationResponse],
) error {
	t, err := request.OnSecret(policy.RotationShow, req.GetVault(), req.GetPath())
	if err != nil {
		return err
	}
	ctx, call := stream.Context(), &gate.Call{Subjects: []gate.Subject{t}, Detail: "follow"}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return err
	}
	slot, err := s.follows.Acquire(ctx, res.Account, 1)
	if err != nil {
		return err
	}
	defer slot.Release()
	var last *hizov1.FollowRotationResponse
	var sent time.Time
	for {
		now := &hizov1.FollowRotationResponse{}
		if now.Rotation, err = s.loadRotation(ctx, res, req.Vault, req.Path); err != nil {
			return err
		}
		// Read the history after the rotation's state, so that no finished attempt is missing from
		// the history.
		now.History = rotationHistory(res.Store, req)
		consumers, next := res.Store.VaultConsumers(req.Vault, req.Path+"\x00", "", s.limits.ListPage)
		a, err := s.gate.Recheck(ctx, res, call)
		if err != nil {
			return err
		}
		if may, _ := a.Allows(gate.Subject{
			Action: policy.ConsumerList, Resource: policy.Vault(req.Vault), Name: req.Vault,
		}); may {
			now.MoreConsumers = next != ""
			for _, c := range consumers {
				now.Consumers = append(now.Consumers, &hizov1.FollowRotationResponse_Consumer{
					Principal: c.Principal, Id: c.ID, Version: c.Version, SeenUnix: c.Seen / 1000,
					Stale: c.Expires <= a.Now,
				})
			}
		}
		if !proto.Equal(now, last) || time.Since(sent) >= maxPollWait {
			if err := stream.Send(now); err != nil {
				return err
			}
			last, sent = now, time.Now()
		}
		changed, stop := res.Store.Outdated(fsm.Read{
			Object: fsm.ObjRotation(req.Vault, req.Path), Index: now.Rotation.Revision,
		})
		select {
		case <-changed:
		case <-time.After(followPollInterval):
		case <-ctx.Done():
			err = ctx.Err()
		case <-s.ctx.Done():
			err = apierror.New(hizov1.ReasonShutdown)
		}
		if stop(); err != nil {
			return err
		}
	}
}
