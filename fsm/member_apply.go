package fsm

import (
	"bytes"
	"crypto/sha256"
	"slices"
)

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

// apply adds a member. If the same node asks again, because the first answer was lost, it hears
// that it is a member.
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
		t.del(name) // the node was given up in a recovery, and joins again with an empty disk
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

// apply changes what a member may say of itself.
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

// hasOtherVoter says whether another member may vote. After a recovery the surviving node votes, even
// if it was a NonVoter before.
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
	if m.Stabilise < 0 || m.CleanUpAfter < 0 {
		return reject(CodeInvalid)
	}
	m.Changed = t.index
	t.put(ObjMembership, &m)
	return done()
}
