package fsm

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"slices"
)

// Member is a node of the cluster. Other nodes recognize it by its key.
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
	Stabilize    int64 // ms for which a member must be reachable and up to date before it becomes a voter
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
	MAC []byte // of the updated Member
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
	MAC []byte // of the updated Member
}

// MemberVote creates a member a voter or a NonVoter. The leader then changes Raft's configuration
// and reshares the root key.
type MemberVote struct {
	ID    string
	Voter bool
	MAC   []byte // of the updated Member
}

// MembershipSet changes the settings for members.
type MembershipSet struct{ Membership Membership }

// ObjMember returns the key "member/ID" of a member.
func ObjMember(id string) string { return "member/" + id }

// ObjJoinToken returns the key "jointoken/HEX" of a join token.
func ObjJoinToken(hash []byte) string { return "jointoken/" + hex.EncodeToString(hash) }

// ObjMembership is the key of the one Membership. It is absent until a setting is changed.
const ObjMembership = "membership"

// MACDomain implements MACed.
func (Member) MACDomain() string { return "hizo/mac/member/1" }

// MACBody implements MACed. It covers the member's key and privileges. It omits the addresses,
// which the member updates itself.
func (m Member) MACBody() []byte {
	t := tuple(nil).text(m.ID).bytes(m.Key).text(m.SealKind).flag(m.Approved).flag(m.Quarantined)
	if m.NonVoter { // the MAC of a voter omits this flag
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
	return tuple(nil).number(uint64(m.Stabilize)).number(uint64(m.CleanUpAfter))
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

func (b *JoinTokenPut) apply(t *tx) outcome {
	j := b.JoinToken
	if !isHash(j.Hash) || !isSegment(j.Node) || len(j.Fingerprint) != sha256.Size || j.Used {
		return reject(CodeInvalid)
	}
	if j.Expires <= t.time {
		return reject(CodeExpired)
	}
	name := ObjJoinToken(j.Hash)
	if t.lookup(name) != nil {
		return reject(CodeExists)
	}
	j.Changed = t.index
	t.put(name, &j)
	t.recordCreation(name, t.index)
	t.setExpiry(j.Expires+millis(OneTimeRetention), name)
	return done()
}

// apply adds a member. A repeated join by the same node, whose response may have been lost,
// succeeds as a duplicate.
func (b *MemberJoin) apply(t *tx) outcome {
	m := b.Member
	if !isSegment(m.ID) || len(m.Key) == 0 || m.Approved || m.Quarantined {
		return reject(CodeInvalid)
	}
	token := find[JoinToken](t, ObjJoinToken(b.Token))
	if token == nil {
		return reject(CodeNotFound)
	}
	fingerprint := sha256.Sum256(m.Key)
	if token.Node != m.ID || !bytes.Equal(token.Fingerprint, fingerprint[:]) || token.NonVoter != m.NonVoter {
		return reject(CodeDenied)
	}
	have := find[Member](t, ObjMember(m.ID))
	if token.Used {
		if have != nil && bytes.Equal(have.Key, m.Key) {
			out := done()
			out.Duplicate = true
			return out
		}
		return reject(CodeUsed)
	}
	if token.Expires <= t.time {
		return reject(CodeExpired)
	}
	if t.cluster().RequireHardware && m.SealKind == SealSoftware {
		return reject(CodeDenied)
	}
	if !m.supportsLevel(t.level()) {
		return reject(CodeLevel)
	}
	sameKey := func(other *Member) bool { return bytes.Equal(other.Key, m.Key) }
	if have != nil || slices.ContainsFunc(all[Member](t, ObjMember("")), sameKey) {
		return reject(CodeExists)
	}
	used := *token
	used.Used, used.Changed = true, t.index
	t.put(ObjJoinToken(b.Token), &used)
	m.Joined, m.Changed = t.index, t.index
	if name := objGivenUp(m.Key); t.lookup(name) != nil {
		t.del(name) // a node abandoned in a recovery is rejoining with an empty disk
	}
	t.put(ObjMember(m.ID), &m)
	return signersChanged(t.cluster(), &m)
}

// changeMember stores a changed copy of a member.
func (t *tx) changeMember(id string, change func(*Member) Code) outcome {
	have := find[Member](t, ObjMember(id))
	if have == nil {
		return reject(CodeNotFound)
	}
	m := *have
	if code := change(&m); code != CodeOK {
		return reject(code)
	}
	m.Changed = t.index
	t.put(ObjMember(id), &m)
	return done()
}

func (b *MemberApprove) apply(t *tx) outcome {
	out := t.changeMember(b.ID, func(m *Member) Code {
		if !bytes.Equal(m.Key, b.Key) {
			return CodeDenied
		}
		m.Approved, m.MAC = true, b.MAC
		return CodeOK
	})
	if out.Code == CodeOK {
		t.putSigners()
		out = signersChanged(t.cluster(), find[Member](t, ObjMember(b.ID)))
	}
	return out
}

// apply updates the fields that a member reports about itself.
func (b *MemberUpdate) apply(t *tx) outcome {
	return t.changeMember(b.Member.ID, func(m *Member) Code {
		if len(b.Member.Key) > 0 && !bytes.Equal(b.Member.Key, m.Key) {
			return CodeDenied
		}
		if b.Member.PeerAddr != "" {
			m.PeerAddr = b.Member.PeerAddr
		}
		if b.Member.ClientAddr != "" {
			m.ClientAddr = b.Member.ClientAddr
		}
		if len(b.Member.ClientCert) > 0 {
			m.ClientCert = b.Member.ClientCert
		}
		if b.Member.Level != 0 {
			m.Level = b.Member.Level
		}
		return CodeOK
	})
}

func (b *MemberRemove) apply(t *tx) outcome {
	have := find[Member](t, ObjMember(b.ID))
	if have == nil {
		return reject(CodeNotFound)
	}
	if !t.hasOtherVoter(b.ID) {
		return reject(CodeInvalid) // no voter would be left
	}
	t.del(ObjMember(b.ID))
	t.putSigners()
	return signersChanged(t.cluster(), have)
}

func (b *Quarantine) apply(t *tx) outcome {
	return t.changeMember(b.ID, func(m *Member) Code {
		m.Quarantined, m.MAC = b.On, b.MAC
		if b.On {
			m.ClientCert = nil // clients must not trust it any more
		}
		return CodeOK
	})
}

func (b *MemberVote) apply(t *tx) outcome {
	if !b.Voter && !t.hasOtherVoter(b.ID) {
		return reject(CodeInvalid)
	}
	return t.changeMember(b.ID, func(m *Member) Code {
		if b.Voter && (!m.Approved || m.Quarantined) {
			return CodeDenied // voters hold a share of the root key
		}
		m.NonVoter, m.MAC = !b.Voter, b.MAC
		return CodeOK
	})
}

// hasOtherVoter reports whether another member may vote. After a recovery the surviving node votes,
// even if it was a NonVoter before.
func (t *tx) hasOtherVoter(id string) bool {
	survivor := ""
	if r := find[Recovery](t, ObjRecovered); r != nil {
		survivor = r.Recovered.Node
	}
	return slices.ContainsFunc(all[Member](t, ObjMember("")), func(m *Member) bool {
		return m.ID != id && m.Approved && (!m.NonVoter || m.ID == survivor)
	})
}

func (b *MembershipSet) apply(t *tx) outcome {
	m := b.Membership
	if m.Stabilize < 0 || m.CleanUpAfter < 0 {
		return reject(CodeInvalid)
	}
	m.Changed = t.index
	t.put(ObjMembership, &m)
	return done()
}
