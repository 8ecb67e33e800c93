package membership

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// The records below change members. The caller authorises and proposes them.

// ApproveBody approves a member, which may then hold a share. key is the PKIX key that a person has compared: it has to be
// the member's.
func (r *Manager) ApproveBody(id string, key []byte) (fsm.MemberApprove, error) {
	m, err := r.verifiedMember(id)
	if err != nil {
		return fsm.MemberApprove{}, err
	}
	if !bytes.Equal(m.Key, key) {
		return fsm.MemberApprove{}, fmt.Errorf("%s has another key than the one approved: %w", id, replica.ErrNotAllowed)
	}
	m.Approved = true
	mac, err := r.keys.ComputeMAC(m)
	return fsm.MemberApprove{ID: id, Key: key, MAC: mac}, err
}

// QuarantineBody cuts a member off from the cluster's keys and Raft, or lets it in again.
func (r *Manager) QuarantineBody(id string, on bool) (fsm.Quarantine, error) {
	m, err := r.verifiedMember(id)
	if on && errors.Is(err, keyring.ErrMAC) {
		return fsm.Quarantine{ID: id, On: true, MAC: m.MAC}, nil // the old MAC: the record stays invalid
	}
	if err != nil {
		return fsm.Quarantine{}, err
	}
	m.Quarantined = on
	mac, err := r.keys.ComputeMAC(m)
	return fsm.Quarantine{ID: id, On: on, MAC: mac}, err
}

// VoteBody lets a member vote, or takes its vote until somebody gives it back.
func (r *Manager) VoteBody(id string, voter bool) (fsm.MemberVote, error) {
	m, err := r.verifiedMember(id)
	if err != nil {
		return fsm.MemberVote{}, err
	}
	m.NonVoter = !voter
	mac, err := r.keys.ComputeMAC(m)
	return fsm.MemberVote{ID: id, Voter: voter, MAC: mac}, err
}

// MembershipBody changes the settings of the membership.
func (r *Manager) MembershipBody(m fsm.Membership) (_ fsm.MembershipSet, err error) {
	m.MAC, err = r.keys.ComputeMAC(m)
	return fsm.MembershipSet{Membership: m}, err
}

// verifiedMember returns a member whose record is about to get a new MAC, and an error if the present one is wrong. The new
// MAC covers every field, so it would make an edit on a disk official.
func (r *Manager) verifiedMember(id string) (fsm.Member, error) {
	m, ok := r.store.Member(id)
	if !ok {
		return m, replica.ErrUnknownMember
	}
	err := r.keys.VerifyMember(m)
	if err != nil {
		r.log.Error("a member's record was changed outside the cluster: hizo cluster remove it, and let it join anew", "member", id, "error", err)
	}
	return m, err
}
