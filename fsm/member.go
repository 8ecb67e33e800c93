package fsm

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"slices"
)

// Member is a node of the cluster. Other nodes authenticate the member by its public key.
type Member struct {
	ID          string
	PeerAddr    string
	ClientAddr  string
	Key         []byte // PKIX public key; the private key never leaves the node's hardware
	SealKind    string // "pkcs11", "tpm" or "software"
	Approved    bool
	Quarantined bool
	NonVoter    bool   // the node replicates the log, but has no vote and no key share
	Joined      uint64 // Raft index at which the node joined; set by Apply
	// ClientCert holds PEM TLS certificates for the client API. The node serves the first
	// certificate for which it has the private key.
	ClientCert []byte
	MAC        []byte
	Level      uint32 // highest feature level that the node's build supports; 0 means 1
	Changed    uint64
}

func (o *Member) changed() uint64 { return o.Changed }

// JoinToken is a single-use token that lets a node join the cluster. It is valid only for one node
// ID and public key.
type JoinToken struct {
	Hash        []byte
	Node        string
	Fingerprint []byte // SHA-256 of the PKIX public key that may use the token
	Expires     int64
	NonVoter    bool // the node joins as a non-voting member
	Used        bool
	MAC         []byte
	Changed     uint64
}

func (o *JoinToken) changed() uint64 { return o.Changed }
func (o *JoinToken) deleteAt() int64 { return o.Expires + millis(OneTimeRetention) }

// Membership holds the settings that control when the leader promotes and removes members
// automatically.
type Membership struct {
	Stabilize    int64 // how long a member must be reachable and up to date to become a voter, in ms
	CleanUpAfter int64 // how long a member may be unreachable before it is removed, in ms; 0 disables removal
	MAC          []byte
	Changed      uint64
}

func (o *Membership) changed() uint64 { return o.Changed }

// JoinTokenPut stores a one-time join token.
type JoinTokenPut struct{ JoinToken JoinToken }

// MemberJoin redeems a join token and adds a member that is not approved yet.
type MemberJoin struct {
	Token  []byte // hash of the join token
	Member Member
}

// MemberApprove approves a member, which allows it to vote and hold a key share.
type MemberApprove struct {
	ID  string
	Key []byte // PKIX public key that was shown to the approving user; must equal Member.Key
	MAC []byte // MAC of the updated Member
}

// MemberUpdate changes a member's addresses, client certificate or feature level. Empty fields are
// left unchanged.
type MemberUpdate struct{ Member Member }

// MemberRemove removes a member.
type MemberRemove struct{ ID string }

// Quarantine blocks a member's access to the cluster's keys if the `On` field is true, and restores
// the access otherwise.
type Quarantine struct {
	ID  string
	On  bool
	MAC []byte // MAC of the updated Member
}

// MemberVote promotes a member to voter or demotes it to non-voter. The leader then updates the
// Raft configuration, and distributes new Shamir shares of the root key.
type MemberVote struct {
	ID    string
	Voter bool
	MAC   []byte // MAC of the updated Member
}

// MembershipSet replaces the Membership settings.
type MembershipSet struct{ Membership Membership }

// ObjMember returns the database key of a member, "member/ID".
func ObjMember(id string) string { return "member/" + id }

// ObjJoinToken returns the database key of a join token, "jointoken/HEX".
func ObjJoinToken(hash []byte) string { return "jointoken/" + hex.EncodeToString(hash) }

// ObjMembership is the database key of the Membership settings. The object does not exist until a
// setting is changed.
const ObjMembership = "membership"

// MACDomain implements MACed.
func (Member) MACDomain() string { return "hizo/mac/member/1" }

// MACBody implements MACed. It covers the member's key and privileges. It omits the addresses,
// which the member updates itself.
func (m Member) MACBody() []byte {
	t := tuple(nil).text(m.ID).bytes(m.Key).text(m.SealKind).flag(m.Approved).flag(m.Quarantined)
	if m.NonVoter {
		t = t.flag(true)
	}
	return t
}

// MACDomain implements MACed.
func (JoinToken) MACDomain() string { return "hizo/mac/jointoken/1" }

// MACBody implements MACed. It covers every field that determines who may join.
func (j JoinToken) MACBody() []byte {
	t := tuple(nil).bytes(j.Hash).text(j.Node).bytes(j.Fingerprint).number(uint64(j.Expires))
	if j.NonVoter {
		t = t.flag(true)
	}
	return t
}

// MACDomain implements MACed.
func (Membership) MACDomain() string { return "hizo/mac/membership/1" }

// MACBody implements MACed. It covers all settings. Otherwise an attacker could get members removed
// by lowering CleanUpAfter.
func (m Membership) MACBody() []byte {
	return tuple(nil).number(uint64(m.Stabilize)).number(uint64(m.CleanUpAfter))
}

// Member returns the member with the given ID, and whether it exists.
func (s *Store) Member(id string) (Member, bool) { return read[Member](s, ObjMember(id)) }

// Members returns all members, sorted by ID.
func (s *Store) Members() []Member { return list[Member](s, ObjMember("")) }

// JoinToken returns the join token with the given hash, even if it has been used.
func (s *Store) JoinToken(hash []byte) (JoinToken, bool) {
	return read[JoinToken](s, ObjJoinToken(hash))
}

// Membership returns the Membership settings. It returns false if they were never changed.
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
	return done()
}

// apply adds a member. If the same node repeats its join, for example because the response was
// lost, the command succeeds and is reported as a duplicate.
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
	if name := objAbandoned(m.Key); t.lookup(name) != nil {
		t.del(name) // the node was dropped during a quorum recovery, and is now rejoining with an empty disk
	}
	t.put(ObjMember(m.ID), &m)
	return signersChanged(t.cluster(), &m)
}

// changeMember applies a change to a copy of a member, and stores the copy.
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
	// An approved member may have the root key, or a share of it from before it was quarantined or
	// demoted. Record the rotation, so that it also happens if the member's name is reused.
	if have.Approved && t.cluster().Deal != 0 {
		t.requestKeyRotation(KeyRoot)
	}
	return signersChanged(t.cluster(), have)
}

func (b *Quarantine) apply(t *tx) outcome {
	return t.changeMember(b.ID, func(m *Member) Code {
		m.Quarantined, m.MAC = b.On, b.MAC
		if b.On {
			m.ClientCert = nil // clients must no longer trust a quarantined member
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
			return CodeDenied // voters get a root key share, so they must be approved and not quarantined
		}
		m.NonVoter, m.MAC = !b.Voter, b.MAC
		return CodeOK
	})
}

// hasOtherVoter reports whether any member other than `id` is a voter. The surviving node of a
// recovery from quorum loss is treated as a voter, even if its NonVoter flag is set.
func (t *tx) hasOtherVoter(id string) bool {
	survivor := valueOf[Recovery](t, ObjRecovered).Recovered.Node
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
