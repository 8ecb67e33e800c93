package fsm

// Cluster describes the cluster as a whole. It is stored unencrypted, so anyone with a node's disk
// can read it.
type Cluster struct {
	ID              [16]byte
	Name            string
	Created         int64
	Development     bool
	RequireHardware bool
	// Sealed is set by "hizo cluster seal". While it is set, nodes discard their keys and do not
	// unseal each other.
	Sealed          bool
	RootGeneration  uint32
	RootID          []byte // fingerprint that identifies the root key
	MACGeneration   uint32
	AuditGeneration uint32
	// AuditPublicKey is the HPKE public key with which a sealed node encrypts the confidential
	// fields of its audit records. A sealed node has no other key for this purpose.
	AuditPublicKey []byte
	CA             []byte // PEM certificate of the client CA
	// public information about the key holders' Shamir shares, as an encoded shares.Deal
	KeyHolderDeal []byte
	// KeyHolderKey is an HPKE public key. Combining the key holders' Shamir shares yields the seed
	// from which the key pair is derived.
	KeyHolderKey        []byte
	KeyHolderRoot       []byte    // root key, encrypted to KeyHolderKey
	KeyHolderRecipients []string  // age recipients of the key holders, in share order
	Restored            []Restore // every restore from a backup so far
	MAC                 []byte

	// Deal is the number that identifies the set of Shamir shares that the nodes currently hold. If
	// Deal is 0, the nodes hold no shares, and only key holders can unseal the cluster.
	Deal uint64
	// PendingDeal is the number that identifies a proposed but uncommitted set of Shamir shares, or
	// 0 if there is none.
	PendingDeal  uint64
	RetiredBelow uint64 // nodes may destroy the keys that protect any set of shares with a lower number
	Changed      uint64
}

func (o *Cluster) changed() uint64 { return o.Changed }

// Genesis starts a cluster with its first node. It is rejected if the cluster already exists.
type Genesis struct {
	Cluster    Cluster
	Member     Member
	Keys       []WrappedKey
	Enrollment Enrollment
	Level      uint32 // feature level of the first node's build
}

// SealSoftware is the SealKind of a node whose keys are in a file instead of an HSM or TPM.
const SealSoftware = "software"

// SealFlag sets or clears Cluster.Sealed.
type SealFlag struct{ Sealed bool }

// Unsealed records that a node has obtained its keys. Method is one of:
//   - "quorum": other nodes sent their shares.
//   - "root-transfer": a node that key holders had unsealed sent the root key.
//   - "key-holders": key holders entered their shares. This also clears Cluster.Sealed. It is
//     rejected if the cluster is sealed and Cluster has changed since the node was unsealed.
type Unsealed struct {
	Node, Method string
	Changed      uint64 // value of Cluster.Changed when the node was unsealed
}

// ObjCluster is the database key of the only Cluster object.
const ObjCluster = "cluster"

// MACDomain implements MACed.
func (Cluster) MACDomain() string { return "hizo/mac/cluster/1" }

// MACBody implements MACed. The MAC covers the fields that administrators and root key rotations
// set. It omits Sealed, Deal, PendingDeal and RetiredBelow, because Apply changes those fields and
// cannot recompute the MAC.
func (c Cluster) MACBody() []byte {
	t := tuple(nil).bytes(c.ID[:]).text(c.Name).flag(c.Development).flag(c.RequireHardware).
		number(uint64(c.RootGeneration)).bytes(c.RootID).number(uint64(c.MACGeneration)).
		number(uint64(c.AuditGeneration)).bytes(c.AuditPublicKey).bytes(c.CA).bytes(c.KeyHolderDeal).
		bytes(c.KeyHolderKey).bytes(c.KeyHolderRoot).texts(c.KeyHolderRecipients)
	for _, r := range c.Restored {
		t = t.bytes(r.ID).number(r.Record).number(uint64(r.Time))
	}
	return t
}

// Cluster returns the cluster's description, or false if the cluster is not initialized yet.
func (s *Store) Cluster() (Cluster, bool) { return read[Cluster](s, ObjCluster) }

func (b *Genesis) apply(t *tx) outcome {
	if t.cluster() != nil {
		return reject(CodeInitialized)
	}
	if b.Cluster.ID == [16]byte{} || len(b.Cluster.Restored) > 0 || !isSegment(b.Member.ID) || len(b.Member.Key) == 0 ||
		b.Member.NonVoter {
		return reject(CodeInvalid)
	}
	if b.Cluster.RequireHardware && b.Member.SealKind == SealSoftware {
		return reject(CodeDenied)
	}
	// Halt the node if this build does not support the cluster's feature level. Rejecting the
	// command would be wrong: newer builds accept it, so this node's state would diverge from
	// theirs.
	if b.Level > t.s.highestLevel {
		t.s.fatal(&LevelError{Cluster: b.Level, Build: t.s.highestLevel})
	}
	for _, key := range b.Keys {
		if !isPath(key.Purpose) || key.Generation == 0 || t.lookup(ObjKey(key.Purpose)) != nil {
			return reject(CodeInvalid)
		}
		t.putKey(key)
	}
	if len(b.Enrollment.Hash) > 0 {
		if code := t.putEnrollment(b.Enrollment); code != CodeOK {
			return reject(code)
		}
	}
	c := b.Cluster
	c.Created, c.Changed = t.time, t.index
	c.Sealed, c.Deal, c.PendingDeal, c.RetiredBelow = false, 0, 0, 0
	t.put(ObjCluster, &c)
	if b.Level != 0 {
		t.put(ObjLevel, &level{Level: b.Level, Changed: t.index})
	}
	t.putVoters(b.Member.ID)
	m := b.Member
	m.Joined, m.Changed = t.index, t.index
	t.put(ObjMember(m.ID), &m)
	t.putSigners()
	return signersChanged(&c, &m)
}

// cluster returns the Cluster object, or nil if the cluster is not initialized yet.
func (t *tx) cluster() *Cluster { return find[Cluster](t, ObjCluster) }

// putCluster applies a change to a copy of the Cluster object, and stores the copy.
func (t *tx) putCluster(change func(*Cluster)) {
	c := *t.cluster()
	change(&c)
	c.Changed = t.index
	t.put(ObjCluster, &c)
}

func (b *SealFlag) apply(t *tx) outcome {
	t.putCluster(func(c *Cluster) { c.Sealed = b.Sealed })
	return done()
}

func (b *Unsealed) apply(t *tx) outcome {
	m := find[Member](t, ObjMember(b.Node))
	if m == nil {
		return reject(CodeNotFound)
	}
	if !m.Approved || m.Quarantined {
		return reject(CodeDenied)
	}
	switch c := t.cluster(); b.Method {
	case "quorum", "root-transfer":
		if c.Sealed {
			return reject(CodeSealed)
		}
	case "key-holders":
		if c.Sealed && c.Changed != b.Changed {
			return reject(CodeSealed)
		}
		if c.Sealed {
			t.putCluster(func(c *Cluster) { c.Sealed = false })
		}
	default:
		return reject(CodeInvalid)
	}
	return done()
}
