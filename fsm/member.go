package fsm

import "encoding/hex"

// Member is a node of the cluster. Other nodes recognise it by its key.
type Member struct {
	ID          string
	PeerAddr    string
	ClientAddr  string
	Key         []byte // PKIX public key; the private key never leaves the node's hardware
	SealKind    string // "pkcs11", "tpm" or "software"
	Approved    bool
	Quarantined bool
	NonVoter    bool   // it follows the log, has no vote and holds no share
	Joined      uint64 // Raft index, set by Apply
	ClientCert  []byte // PEM certificates for clients; the node presents the first one whose key it has
	MAC         []byte
	Level       uint32 // the highest feature level that its build knows; 0 counts as 1
	Changed     uint64
}

func (o *Member) changed() uint64 { return o.Changed }

// JoinToken lets one node join once. It names the node and its key.
type JoinToken struct {
	Hash        []byte
	Node        string
	Fingerprint []byte // SHA-256 of the PKIX key that may use it
	Expires     int64
	NonVoter    bool // the node joins as a NonVoter
	Used        bool
	MAC         []byte
	Changed     uint64
}

func (o *JoinToken) changed() uint64 { return o.Changed }

// Membership holds the settings by which the leader adds voters and removes members.
type Membership struct {
	Stabilise    int64 // ms for which a member must be reachable and up to date before it becomes a voter
	CleanUpAfter int64 // ms without any contact after which a member is removed; 0: never
	MAC          []byte
	Changed      uint64
}

func (o *Membership) changed() uint64 { return o.Changed }

// JoinTokenPut stores a one-time join token.
type JoinTokenPut struct{ JoinToken JoinToken }

// MemberJoin uses up a join token and adds a member, which is not approved yet.
type MemberJoin struct {
	Token  []byte // hash
	Member Member
}

// MemberApprove lets a member hold a share and vote.
type MemberApprove struct {
	ID  string
	Key []byte // the PKIX key that a person has approved; must be that of the member
	MAC []byte // of the member as it will be
}

// MemberUpdate changes the addresses, the client certificate or the level of a member. Empty fields
// stay as they are.
type MemberUpdate struct{ Member Member }

// MemberRemove removes a member.
type MemberRemove struct{ ID string }

// Quarantine denies a member access to the cluster's keys, or restores that access.
type Quarantine struct {
	ID  string
	On  bool
	MAC []byte // of the member as it will be
}

// MemberVote makes a member a voter or a NonVoter. The leader then changes Raft's configuration and
// reshares the root key.
type MemberVote struct {
	ID    string
	Voter bool
	MAC   []byte // of the member as it will be
}

// MembershipSet changes the settings for members.
type MembershipSet struct{ Membership Membership }

// ObjMember returns the key "member/ID" of a member.
func ObjMember(id string) string { return "member/" + id }

// ObjJoinToken returns the key "jointoken/HEX" of a join token.
func ObjJoinToken(hash []byte) string { return "jointoken/" + hex.EncodeToString(hash) }

// ObjMembership names the one Membership. It is absent until a setting is changed.
const ObjMembership = "membership"

// MACDomain implements MACed.
func (Member) MACDomain() string { return "hizo/mac/member/1" }

// MACBody implements MACed. It covers which key the member has and what it is allowed. It leaves
// out addresses, which the member changes by itself.
func (m Member) MACBody() []byte {
	t := tuple(nil).text(m.ID).bytes(m.Key).text(m.SealKind).flag(m.Approved).flag(m.Quarantined)
	if m.NonVoter { // only then, so that the MACs of older members still verify
		t = t.flag(true)
	}
	return t
}

// MACDomain implements MACed.
func (JoinToken) MACDomain() string { return "hizo/mac/jointoken/1" }

// MACBody implements MACed. It covers all that decides who may join.
func (j JoinToken) MACBody() []byte {
	t := tuple(nil).bytes(j.Hash).text(j.Node).bytes(j.Fingerprint).number(uint64(j.Expires))
	if j.NonVoter {
		t = t.flag(true)
	}
	return t
}

// MACDomain implements MACed.
func (Membership) MACDomain() string { return "hizo/mac/membership/1" }

// MACBody implements MACed. It covers all settings, because a shorter time can remove members.
func (m Membership) MACBody() []byte {
	return tuple(nil).number(uint64(m.Stabilise)).number(uint64(m.CleanUpAfter))
}

// Member returns a member.
func (s *Store) Member(id string) (Member, bool) { return read[Member](s, ObjMember(id)) }

// Members lists all members by id.
func (s *Store) Members() []Member { return list[Member](s, ObjMember("")) }

// JoinToken returns a join token, including a used one.
func (s *Store) JoinToken(hash []byte) (JoinToken, bool) {
	return read[JoinToken](s, ObjJoinToken(hash))
}

// JoinTokens lists all join tokens, including used ones.
func (s *Store) JoinTokens() []JoinToken { return list[JoinToken](s, ObjJoinToken(nil)) }

// Membership returns the settings for members. It returns false if none was ever changed.
func (s *Store) Membership() (Membership, bool) { return read[Membership](s, ObjMembership) }
