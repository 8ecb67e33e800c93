package membership

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
)

// RunReconcileTask reconciles Raft's configuration with the members in the state, one change at a
// time. A new member is added as a non-voter, and promoted once it is approved and caught up.
// Demoted members become non-voters, and removed members are dropped. The task also renews the
// members' client-facing certificates.
func (mm *Manager) RunReconcileTask(ctx context.Context, t *replica.Term) {
	mm.offeredKeys.Clear() // discard the TLS keys that members submitted for certification in an earlier term
	mm.replica.Reconcile(ctx, func() error {
		if !mm.replica.Initialized() {
			return nil
		}
		if err := mm.reconcileServers(ctx, t); err != nil {
			return err
		}
		members := mm.store.Members()
		if mm.keys.Sealed() {
			return nil
		}
		var errs []error
		for _, m := range members {
			if err := mm.renewCertificate(ctx, t, m); err != nil {
				errs = append(errs, fmt.Errorf("certificate of %s: %w", m.ID, err))
			}
		}
		return errors.Join(errs...)
	})
}

// maxOfferedKey is the maximum size in bytes of the public TLS key that a member submits for
// certification. The limit is needed because the key is written to the Raft log.
const maxOfferedKey = 4 << 10

// renewCertificate issues new certificates to a member if the member has submitted a new TLS key,
// or if the configured DNS names have changed. The key must come directly from the member, because
// the key in the stored certificate could have been tampered with.
func (mm *Manager) renewCertificate(ctx context.Context, t *replica.Term, m fsm.Member) (err error) {
	var serving []byte
	if m.ID == mm.cfg.ID {
		serving = mm.keys.Serving.Offer()
	} else if offer, ok := mm.offeredKeys.LoadAndDelete(string(m.Key)); ok {
		serving = offer.([]byte)
	}
	due := len(serving) > 0 && len(serving) <= maxOfferedKey &&
		(!keys.CertificateHasKey(m, serving) || !keys.CertificateHasNames(m, mm.cfg.ClientNames))
	if !replica.IsTrusted(m) || !due {
		// an untrusted member gets no certificate, because it could use one to impersonate the
		// cluster
		return nil
	}
	if err := mm.keys.VerifyMember(m); err != nil {
		return err
	}
	if m.ClientCert, err = mm.keys.IssueNodeCertificates(m, serving); err != nil {
		return err
	}
	return updateMember(ctx, t, m)
}

// updateMember commits the fields that a member's MAC does not cover: addresses, level and
// certificate.
func updateMember(ctx context.Context, t *replica.Term, m fsm.Member) error {
	reads := []fsm.Read{{Object: fsm.ObjMember(m.ID), Index: m.Changed}}
	_, err := t.ProposeOn(ctx, reads, &fsm.MemberUpdate{Member: m})
	return err
}

// configChangeTimeout is how long a configuration change may wait for Raft's main loop.
const configChangeTimeout = 5 * time.Second

// newVoterPlanner returns a planner for the current state and the given Raft configuration.
func (mm *Manager) newVoterPlanner(servers []raft.Server) *VoterPlanner {
	e := &VoterPlanner{
		Self: mm.cfg.ID, Members: mm.store.Members(), Servers: make(map[string]raft.ServerSuffrage, len(servers)),
		Settings: mm.settings(), defaultWait: mm.cfg.Stabilize, Health: mm.Health, Now: time.Now(),
	}
	for _, s := range servers {
		e.Servers[string(s.ID)] = s.Suffrage
	}
	cl, _ := mm.store.Cluster()
	if cl.Deal != 0 {
		e.deal, _ = mm.store.Deal(cl.Deal)
	}
	plan := mm.keys.PlanReshare(cl, e.Members)
	e.Settled = cl.PendingDeal == 0 && !plan.RotateRoot && !plan.Reshare
	return e
}

// settings returns the membership settings. It returns the defaults if their MAC is invalid, or if
// this node is sealed and cannot verify it.
func (mm *Manager) settings() fsm.Membership {
	settings, ok := mm.store.Membership()
	ring, err := mm.keys.Keyring()
	if !ok || err != nil {
		return fsm.Membership{}
	}
	cl, _ := mm.store.Cluster()
	if err := replica.VerifyMAC(ring, cl, settings, settings.MAC); err != nil {
		mm.log.Error("the membership's settings were changed outside the cluster: the defaults are taken", "error", err)
		return fsm.Membership{}
	}
	return settings
}

// reconcileServers makes at most one change to Raft's configuration.
//
// Every change passes 0 as prevIndex, which disables Raft's check for concurrent changes. The real
// index is unavailable: in raft 1.7.3, GetConfiguration().Index() is always 0. The check is not
// needed, because only this task changes the configuration, one change at a time.
func (mm *Manager) reconcileServers(ctx context.Context, t *replica.Term) error {
	e := mm.newVoterPlanner(mm.replica.Raft.GetConfiguration().Configuration().Servers)
	c := e.NextChange()
	id, addr := raft.ServerID(c.ID), raft.ServerAddress(c.ID)
	switch c.Step {
	case StepRemoveServer:
		mm.log.Info("removes a server", "member", c.ID)
		return replica.AwaitFuture(ctx, mm.replica.Raft.RemoveServer(id, 0, configChangeTimeout))
	case StepAddNonvoter:
		mm.log.Info("adds a non-voter", "member", c.ID)
		return replica.AwaitFuture(ctx, mm.replica.Raft.AddNonvoter(id, addr, 0, configChangeTimeout))
	case StepDemote:
		mm.log.Info("demoting a voter", "member", c.ID)
		return replica.AwaitFuture(ctx, mm.replica.Raft.DemoteVoter(id, 0, configChangeTimeout))
	case StepPromote:
		m, ok := mm.store.Member(c.ID)
		if !ok {
			return nil
		}
		if err := mm.keys.VerifyMember(m); err != nil {
			return err
		}
		mm.log.Info("promoting a member to voter", "member", c.ID)
		return replica.AwaitFuture(ctx, mm.replica.Raft.AddVoter(id, addr, 0, configChangeTimeout))
	case StepTransferLeadership:
		mm.Leadership.TryTransfer(ctx, "this node is being demoted or removed", "")
	case StepCleanUp:
		return mm.cleanUp(ctx, t, c.ID, e)
	}
	return nil
}

// cleanUp removes a member that has been unreachable for too long. It commits an audit record with
// the reason, and then commits the removal. Either commit fails if the membership settings or any
// voter's record changed in the meantime, because the removal may then no longer be safe.
func (mm *Manager) cleanUp(ctx context.Context, t *replica.Term, id string, e *VoterPlanner) error {
	unreachable := mm.Health.UnreachableFor(id, time.Now()).Round(time.Second)
	reads := []fsm.Read{{Object: fsm.ObjMembership, Index: e.Settings.Changed}}
	for _, m := range e.Members {
		if m.ID == id || e.Servers[m.ID] == raft.Voter {
			reads = append(reads, fsm.Read{Object: fsm.ObjMember(m.ID), Index: m.Changed})
		}
	}
	_, err := t.ProposeOn(ctx, reads, nil, fsm.Audit{
		Action: "cluster.clean-up", Resource: "node/" + id, Decision: fsm.Allowed,
		Detail: fmt.Sprintf("unreachable for %v, limit %v", unreachable,
			time.Duration(e.Settings.CleanUpAfter)*time.Millisecond),
	})
	if err == nil {
		_, err = t.ProposeOn(ctx, reads, &fsm.MemberRemove{ID: id},
			fsm.Audit{Action: "cluster.remove", Resource: "node/" + id, Decision: fsm.Allowed})
	}
	if err != nil {
		return fmt.Errorf("clean up %s: %w", id, err)
	}
	mm.log.Warn("removed a member that was unreachable for too long", "member", id, "unreachable", unreachable)
	return nil
}
