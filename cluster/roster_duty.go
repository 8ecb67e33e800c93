package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm"
)

// memberDuty has Raft's configuration follow the members of the state, one step at a time: a member that has joined becomes
// a non-voter, and a voter once it is approved and keeps up; a demoted member loses its vote; a removed one leaves. It also
// renews the members' certificates for clients.
func (r *MembershipManager) memberDuty(ctx context.Context, t *Term) {
	r.offers.Clear() // of an earlier term
	r.reconcile(ctx, func() error {
		if !r.Initialised() {
			return nil
		}
		if err := r.reconcileServers(ctx, t); err != nil {
			return err
		}
		members := r.store.Members()
		if r.keys.sealed() {
			return nil
		}
		var errs []error
		for _, m := range members {
			if err := r.certify(ctx, t, m); err != nil {
				errs = append(errs, fmt.Errorf("certificate of %s: %w", m.ID, err))
			}
		}
		return errors.Join(errs...)
	})
}

// maxOffer bounds the key that a member can have written to the log, in bytes.
const maxOffer = 4 << 10

// certify gives a member new certificates if they are due. They are due when the member offers another
// key, or the names have changed. The key never comes from the state, because no MAC covers certificates there.
func (r *MembershipManager) certify(ctx context.Context, t *Term, m fsm.Member) (err error) {
	var serving []byte
	if m.ID == r.cfg.ID {
		serving = r.keys.serving.offer()
	} else if offer, ok := r.offers.LoadAndDelete(string(m.Key)); ok {
		serving = offer.([]byte)
	}
	due := len(serving) > 0 && len(serving) <= maxOffer && (!certifies(m, serving) || !hasNames(m, r.cfg.ClientNames))
	if !trusted(m) || !due {
		return nil // a certificate speaks for the whole cluster
	}
	if err := r.keys.checkMember(m); err != nil {
		return err
	}
	if m.ClientCert, err = r.keys.issueNodeCertificates(m, serving); err != nil {
		return err
	}
	return updateMember(ctx, t, m)
}

// updateMember records what a member's MAC does not cover: addresses, level and certificate.
func updateMember(ctx context.Context, t *Term, m fsm.Member) error {
	reads := []fsm.Read{{Object: fsm.ObjMember(m.ID), Index: m.Changed}}
	_, err := t.ProposeOn(ctx, reads, &fsm.MemberUpdate{Member: m})
	return err
}

// confChange is how long a change of the configuration may wait for Raft's main loop.
const confChange = 5 * time.Second

// electorate is what this node knows about votes now.
func (r *MembershipManager) electorate(servers []raft.Server) *electorate {
	e := &electorate{
		self: r.cfg.ID, members: r.store.Members(), servers: make(map[string]raft.ServerSuffrage, len(servers)),
		settings: r.settings(), wait: r.cfg.Stabilise, census: r.census, now: time.Now(),
	}
	for _, s := range servers {
		e.servers[string(s.ID)] = s.Suffrage
	}
	cl, _ := r.store.Cluster()
	if cl.Deal != 0 {
		e.deal, _ = r.store.Deal(cl.Deal)
	}
	plan := r.keys.planDeal(cl, e.members)
	e.settled = cl.PendingDeal == 0 && !plan.renewRoot && !plan.deal
	return e
}

// settings are the membership's settings, if their MAC is right. A sealed node cannot check it and takes the defaults.
func (r *MembershipManager) settings() fsm.Membership {
	settings, ok := r.store.Membership()
	ring := r.keys.ring.Load()
	if !ok || ring == nil {
		return fsm.Membership{}
	}
	cl, _ := r.store.Cluster()
	if err := verifyMAC(ring, cl, settings, settings.MAC); err != nil {
		r.log.Error("the membership's settings were changed outside the cluster: the defaults are taken", "error", err)
		return fsm.Membership{}
	}
	return settings
}

// reconcileServers takes one step. It does not tell Raft at which configuration the step was decided, because raft 1.7.3 does
// not say that (GetConfiguration().Index() is always 0). That is safe: only this duty changes the configuration, one change
// after the other, and Raft takes none before the last has committed in this term.
func (r *MembershipManager) reconcileServers(ctx context.Context, t *Term) error {
	e := r.electorate(r.raft.GetConfiguration().Configuration().Servers)
	c := e.next()
	id, addr := raft.ServerID(c.id), raft.ServerAddress(c.id)
	switch c.do {
	case voterForget:
		r.log.Info("removes a server", "member", c.id)
		return await(ctx, r.raft.RemoveServer(id, 0, confChange))
	case voterAdd:
		r.log.Info("adds a non-voter", "member", c.id)
		return await(ctx, r.raft.AddNonvoter(id, addr, 0, confChange))
	case voterDemote:
		r.log.Info("takes a vote back", "member", c.id)
		return await(ctx, r.raft.DemoteVoter(id, 0, confChange))
	case voterPromote:
		m, ok := r.store.Member(c.id)
		if !ok {
			return nil
		}
		if err := r.keys.checkMember(m); err != nil {
			return err
		}
		r.log.Info("makes a voter", "member", c.id)
		return await(ctx, r.raft.AddVoter(id, addr, 0, confChange))
	case voterYield:
		r.handover.try(ctx, "this node is to have no vote any more", "")
	case voterCleanUp:
		return r.cleanUp(ctx, t, c.id, e)
	}
	return nil
}

// cleanUp removes a member that has been silent for too long. A record before the removal says why. Apply refuses both if
// the settings or a voter have changed since the decision: somebody may have switched clean-up off, or removed a voter that
// the decision counts on.
func (r *MembershipManager) cleanUp(ctx context.Context, t *Term, id string, e *electorate) error {
	silent := r.census.silentFor(id, time.Now()).Round(time.Second)
	reads := []fsm.Read{{Object: fsm.ObjMembership, Index: e.settings.Changed}}
	for _, m := range e.members {
		if m.ID == id || e.servers[m.ID] == raft.Voter {
			reads = append(reads, fsm.Read{Object: fsm.ObjMember(m.ID), Index: m.Changed})
		}
	}
	_, err := t.ProposeOn(ctx, reads, nil, fsm.Audit{
		Action: "cluster.clean-up", Resource: "node/" + id, Decision: fsm.Allowed,
		Detail: fmt.Sprintf("silent for %v, %v is set", silent, time.Duration(e.settings.CleanUpAfter)*time.Millisecond),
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
