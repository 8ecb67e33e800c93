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

// RunReconcileTask has Raft's configuration follow the members of the state, one step at a time: a member that has joined becomes
// a non-voter, and a voter once it is approved and keeps up; a demoted member loses its vote; a removed one leaves. It also
// renews the members' certificates for clients.
func (r *Manager) RunReconcileTask(ctx context.Context, t *replica.Term) {
	r.offeredKeys.Clear() // of an earlier term
	r.replica.Reconcile(ctx, func() error {
		if !r.replica.Initialised() {
			return nil
		}
		if err := r.reconcileServers(ctx, t); err != nil {
			return err
		}
		members := r.store.Members()
		if r.keys.Sealed() {
			return nil
		}
		var errs []error
		for _, m := range members {
			if err := r.renewCertificate(ctx, t, m); err != nil {
				errs = append(errs, fmt.Errorf("certificate of %s: %w", m.ID, err))
			}
		}
		return errors.Join(errs...)
	})
}

// maxOfferedKey bounds the key that a member can have written to the log, in bytes.
const maxOfferedKey = 4 << 10

// renewCertificate gives a member new certificates if they are due. They are due when the member offers another
// key, or the names have changed. The key never comes from the state, because no MAC covers certificates there.
func (r *Manager) renewCertificate(ctx context.Context, t *replica.Term, m fsm.Member) (err error) {
	var serving []byte
	if m.ID == r.cfg.ID {
		serving = r.keys.Serving.Offer()
	} else if offer, ok := r.offeredKeys.LoadAndDelete(string(m.Key)); ok {
		serving = offer.([]byte)
	}
	due := len(serving) > 0 && len(serving) <= maxOfferedKey && (!keys.CertificateHasKey(m, serving) || !keys.CertificateHasNames(m, r.cfg.ClientNames))
	if !replica.IsTrusted(m) || !due {
		return nil // a certificate speaks for the whole cluster
	}
	if err := r.keys.VerifyMember(m); err != nil {
		return err
	}
	if m.ClientCert, err = r.keys.IssueNodeCertificates(m, serving); err != nil {
		return err
	}
	return updateMember(ctx, t, m)
}

// updateMember records what a member's MAC does not cover: addresses, level and certificate.
func updateMember(ctx context.Context, t *replica.Term, m fsm.Member) error {
	reads := []fsm.Read{{Object: fsm.ObjMember(m.ID), Index: m.Changed}}
	_, err := t.ProposeOn(ctx, reads, &fsm.MemberUpdate{Member: m})
	return err
}

// configChangeTimeout is how long a change of the configuration may wait for Raft's main loop.
const configChangeTimeout = 5 * time.Second

// newVoterPlanner is what this node knows about votes now.
func (r *Manager) newVoterPlanner(servers []raft.Server) *VoterPlanner {
	e := &VoterPlanner{
		Self: r.cfg.ID, Members: r.store.Members(), Servers: make(map[string]raft.ServerSuffrage, len(servers)),
		Settings: r.settings(), defaultWait: r.cfg.Stabilise, Health: r.Health, Now: time.Now(),
	}
	for _, s := range servers {
		e.Servers[string(s.ID)] = s.Suffrage
	}
	cl, _ := r.store.Cluster()
	if cl.Deal != 0 {
		e.deal, _ = r.store.Deal(cl.Deal)
	}
	plan := r.keys.PlanReshare(cl, e.Members)
	e.Settled = cl.PendingDeal == 0 && !plan.RotateRoot && !plan.Reshare
	return e
}

// settings are the membership's settings, if their MAC is right. A sealed node cannot check it and takes the defaults.
func (r *Manager) settings() fsm.Membership {
	settings, ok := r.store.Membership()
	ring, err := r.keys.Keyring()
	if !ok || err != nil {
		return fsm.Membership{}
	}
	cl, _ := r.store.Cluster()
	if err := replica.VerifyMAC(ring, cl, settings, settings.MAC); err != nil {
		r.log.Error("the membership's settings were changed outside the cluster: the defaults are taken", "error", err)
		return fsm.Membership{}
	}
	return settings
}

// reconcileServers takes one step. It does not tell Raft at which configuration the step was decided, because raft 1.7.3 does
// not say that (GetConfiguration().Index() is always 0). That is safe: only this duty changes the configuration, one change
// after the other, and Raft takes none before the last has committed in this term.
func (r *Manager) reconcileServers(ctx context.Context, t *replica.Term) error {
	e := r.newVoterPlanner(r.replica.Raft.GetConfiguration().Configuration().Servers)
	c := e.NextChange()
	id, addr := raft.ServerID(c.ID), raft.ServerAddress(c.ID)
	switch c.Step {
	case StepRemoveServer:
		r.log.Info("removes a server", "member", c.ID)
		return replica.AwaitFuture(ctx, r.replica.Raft.RemoveServer(id, 0, configChangeTimeout))
	case StepAddNonvoter:
		r.log.Info("adds a non-voter", "member", c.ID)
		return replica.AwaitFuture(ctx, r.replica.Raft.AddNonvoter(id, addr, 0, configChangeTimeout))
	case StepDemote:
		r.log.Info("takes a vote back", "member", c.ID)
		return replica.AwaitFuture(ctx, r.replica.Raft.DemoteVoter(id, 0, configChangeTimeout))
	case StepPromote:
		m, ok := r.store.Member(c.ID)
		if !ok {
			return nil
		}
		if err := r.keys.VerifyMember(m); err != nil {
			return err
		}
		r.log.Info("makes a voter", "member", c.ID)
		return replica.AwaitFuture(ctx, r.replica.Raft.AddVoter(id, addr, 0, configChangeTimeout))
	case StepTransferLeadership:
		r.Leadership.TryTransfer(ctx, "this node is to have no vote any more", "")
	case StepCleanUp:
		return r.cleanUp(ctx, t, c.ID, e)
	}
	return nil
}

// cleanUp removes a member that has been silent for too long. A record before the removal says why. Apply refuses both if
// the settings or a voter have changed since the decision: somebody may have switched clean-up off, or removed a voter that
// the decision counts on.
func (r *Manager) cleanUp(ctx context.Context, t *replica.Term, id string, e *VoterPlanner) error {
	silent := r.Health.UnreachableFor(id, time.Now()).Round(time.Second)
	reads := []fsm.Read{{Object: fsm.ObjMembership, Index: e.Settings.Changed}}
	for _, m := range e.Members {
		if m.ID == id || e.Servers[m.ID] == raft.Voter {
			reads = append(reads, fsm.Read{Object: fsm.ObjMember(m.ID), Index: m.Changed})
		}
	}
	_, err := t.ProposeOn(ctx, reads, nil, fsm.Audit{
		Action: "cluster.clean-up", Resource: "node/" + id, Decision: fsm.Allowed,
		Detail: fmt.Sprintf("silent for %v, %v is set", silent, time.Duration(e.Settings.CleanUpAfter)*time.Millisecond),
	})
	if err == nil {
		_, err = t.ProposeOn(ctx, reads, &fsm.MemberRemove{ID: id},
			fsm.Audit{Action: "cluster.remove", Resource: "node/" + id, Decision: fsm.Allowed})
	}
	if err != nil {
		return fmt.Errorf("clean up %s: %w", id, err)
	}
	r.log.Warn("removed a member that was silent for too long", "member", id, "silent", silent)
	return nil
}
