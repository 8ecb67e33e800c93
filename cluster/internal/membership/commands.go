package membership

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// The methods in this file build records that change members. The caller authorizes and proposes
// them.

// ApproveBody returns the record that approves a member, which may then hold a share of the root
// key. The key argument is the PKIX public key that the approver verified. It must match the
// member's key.
func (mm *Manager) ApproveBody(id string, key []byte) (fsm.MemberApprove, error) {
	m, err := mm.verifiedMember(id)
	if err != nil {
		return fsm.MemberApprove{}, err
	}
	if !bytes.Equal(m.Key, key) {
		return fsm.MemberApprove{}, fmt.Errorf("%s has another key than the one approved: %w", id,
			replica.ErrNotAllowed)
	}
	m.Approved = true
	mac, err := mm.keys.ComputeMAC(m)
	return fsm.MemberApprove{ID: id, Key: key, MAC: mac}, err
}

// QuarantineBody returns the record that starts or lifts a member's quarantine. A quarantined
// member gets no keys and cannot open Raft streams.
func (mm *Manager) QuarantineBody(id string, on bool) (fsm.Quarantine, error) {
	m, err := mm.verifiedMember(id)
	if on && errors.Is(err, keyring.ErrMAC) {
		// The member's record was tampered with. Quarantine the member, but keep the invalid MAC,
		// because a new MAC would make the tampered record look authentic.
		return fsm.Quarantine{ID: id, On: true, MAC: m.MAC}, nil
	}
	if err != nil {
		return fsm.Quarantine{}, err
	}
	m.Quarantined = on
	mac, err := mm.keys.ComputeMAC(m)
	return fsm.Quarantine{ID: id, On: on, MAC: mac}, err
}

// VoteBody returns the record that promotes a member to voter or demotes it to non-voter. A demoted
// member is not promoted again automatically.
func (mm *Manager) VoteBody(id string, voter bool) (fsm.MemberVote, error) {
	m, err := mm.verifiedMember(id)
	if err != nil {
		return fsm.MemberVote{}, err
	}
	m.NonVoter = !voter
	mac, err := mm.keys.ComputeMAC(m)
	return fsm.MemberVote{ID: id, Voter: voter, MAC: mac}, err
}

// MembershipBody returns the record that changes the membership settings.
func (mm *Manager) MembershipBody(m fsm.Membership) (_ fsm.MembershipSet, err error) {
	m.MAC, err = mm.keys.ComputeMAC(m)
	return fsm.MembershipSet{Membership: m}, err
}

// verifiedMember returns a member's record after verifying its MAC. Call it before computing a new
// MAC for the record. Otherwise the new MAC could make a record that was tampered with on disk look
// authentic.
func (mm *Manager) verifiedMember(id string) (fsm.Member, error) {
	m, ok := mm.store.Member(id)
	if !ok {
		return m, replica.ErrUnknownMember
	}
	err := mm.keys.VerifyMember(m)
	if err != nil {
		mm.log.Error("a member's record was changed outside the cluster: hizo cluster remove it, and let it join again",
			"member", id, "error", err)
	}
	return m, err
}
