package fsm

// Break-glass access: when no SecurityEngineer can log in, a threshold of key holders approves the
// hash of an enrollment code. The code itself stays with the person who generated it until they use
// it.

// Access holds the key holders' approvals for break-glass access, and describes the last enrollment
// that they granted.
type Access struct {
	Approvals []AccessApproval // the latest approval of each key holder
	MAC       []byte

	Enrolled  int64    // cluster time of the last break-glass enrollment; 0: never
	Operators []uint32 // share numbers of the key holders who approved that enrollment
	Changed   uint64
}

func (o *Access) changed() uint64 { return o.Changed }

// AccessApproval is one key holder's approval of break-glass access.
type AccessApproval struct {
	Operator uint32 // number of the key holder's share
	Deal     []byte // ID of the set of Shamir shares that the share belongs to
	Code     []byte // hash of the enrollment code
	At       int64  // cluster time
}

// AccessApprove replaces the stored break-glass approvals. If Enrollment is set, enough key holders
// have approved that enrollment. The proposer has verified their shares.
type AccessApprove struct {
	Approvals  []AccessApproval
	MAC        []byte // MAC of the updated Access
	Enrollment Enrollment
	Operators  []uint32 // share numbers of the key holders who approved the enrollment
}

// ObjAccess is the key of the singleton Access.
const ObjAccess = "access"

// MACDomain implements MACed.
func (Access) MACDomain() string { return "hizo/mac/access/1" }

// MACBody implements MACed. It covers the approvals, so that none can be added by editing a disk.
func (a Access) MACBody() []byte {
	t := tuple(nil).number(uint64(len(a.Approvals)))
	for _, p := range a.Approvals {
		t = t.number(uint64(p.Operator)).bytes(p.Deal).bytes(p.Code).number(uint64(p.At))
	}
	return t
}

// Access returns the key holders' break-glass approvals. It returns false if there never were any.
func (s *Store) Access() (Access, bool) { return read[Access](s, ObjAccess) }

func (b *AccessApprove) apply(t *tx) outcome {
	if len(b.Approvals) > maxOperators {
		return reject(CodeInvalid)
	}
	next := Access{Approvals: b.Approvals, MAC: b.MAC, Changed: t.index}
	if have := find[Access](t, ObjAccess); have != nil {
		next.Enrolled, next.Operators = have.Enrolled, have.Operators
	}
	if len(b.Enrollment.Hash) > 0 {
		if code := t.putEnrollment(b.Enrollment); code != CodeOK {
			return reject(code)
		}
		next.Enrolled, next.Operators = t.time, b.Operators
	}
	t.put(ObjAccess, &next)
	return done()
}
