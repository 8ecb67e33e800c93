package fsm

// Break-glass access restores administrative access when no user with the SecurityEngineer role can
// log in. A user generates a secret enrollment code, and gives only its hash to the key holders
// (the people who hold unseal shares). Once the required number of key holders have approved that
// hash, the user enrolls with the code.

// Access holds the key holders' approvals for break-glass access, and describes the last enrollment
// that they granted.
type Access struct {
	Approvals []AccessApproval // the latest approval of each key holder
	MAC       []byte

	Enrolled   int64    // cluster time of the last break-glass enrollment; 0 if there was none
	KeyHolders []uint32 // share numbers of the key holders who approved that enrollment
	Changed    uint64
}

func (o *Access) changed() uint64 { return o.Changed }

// AccessApproval is one key holder's approval of break-glass access.
type AccessApproval struct {
	KeyHolder uint32 // number of the key holder's share
	Deal      []byte // ID of the set of Shamir shares that the share belongs to
	Code      []byte // hash of the enrollment code
	At        int64  // cluster time of the approval
}

// AccessApprove is the command that replaces the stored break-glass approvals. The Enrollment field
// stays empty until enough key holders have approved. The node that proposes the command has
// already verified the key holders' unseal shares.
type AccessApprove struct {
	Approvals  []AccessApproval
	MAC        []byte // MAC of the Access object that results from this command
	Enrollment Enrollment
	KeyHolders []uint32 // share numbers of the key holders who approved the enrollment
}

// ObjAccess is the database key of the only Access object.
const ObjAccess = "access"

// MACDomain implements MACed.
func (Access) MACDomain() string { return "hizo/mac/access/1" }

// MACBody implements MACed. The MAC covers the approvals, so that an attacker with access to a
// node's disk can't add one.
func (a Access) MACBody() []byte {
	t := tuple(nil).number(uint64(len(a.Approvals)))
	for _, p := range a.Approvals {
		t = t.number(uint64(p.KeyHolder)).bytes(p.Deal).bytes(p.Code).number(uint64(p.At))
	}
	return t
}

// Access returns the key holders' break-glass approvals. It returns false if there never were any.
func (s *Store) Access() (Access, bool) { return read[Access](s, ObjAccess) }

func (b *AccessApprove) apply(t *tx) outcome {
	if len(b.Approvals) > maxKeyHolders {
		return reject(CodeInvalid)
	}
	next := Access{Approvals: b.Approvals, MAC: b.MAC, Changed: t.index}
	if have := find[Access](t, ObjAccess); have != nil {
		next.Enrolled, next.KeyHolders = have.Enrolled, have.KeyHolders
	}
	if len(b.Enrollment.Hash) > 0 {
		if code := t.putEnrollment(b.Enrollment); code != CodeOK {
			return reject(code)
		}
		next.Enrolled, next.KeyHolders = t.time, b.KeyHolders
	}
	t.put(ObjAccess, &next)
	return done()
}
