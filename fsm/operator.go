package fsm

// OperatorSet is a set of operators' shares. A new set is offered to its operators first. It comes
// into force once enough of them have confirmed that they can read their shares. Until then the old
// set opens the cluster.
type OperatorSet struct {
	Deal       []byte // crypto/shares.Deal, encoded
	Key        []byte // HPKE public key derived from the operators' seed
	Recipients []string
	Threshold  int
	Files      [][]byte // for each operator, a share and a code, age-encrypted to the recipient
	Proofs     [][]byte // for each operator, the SHA-256 of the code
	Confirmed  []int64  // set by Apply: for each operator, when the code came, in ms; 0: not yet
	Proposed   int64    // set by Apply
	MAC        []byte
	Changed    uint64
}

func (o *OperatorSet) changed() uint64 { return o.Changed }

// RequiredConfirmations returns how many key holders must confirm before the set takes effect: one more than the
// threshold, so that one lost share does no harm, but at most all of them.
func (o OperatorSet) RequiredConfirmations() int { return min(len(o.Recipients), o.Threshold+1) }

// Confirmations is how many operators have confirmed.
func (o OperatorSet) Confirmations() (n int) {
	for _, at := range o.Confirmed {
		if at != 0 {
			n++
		}
	}
	return n
}

// OperatorsPropose offers a new set to its operators.
type OperatorsPropose struct {
	Set  OperatorSet
	Next int64 // as in KeyRotationBegin
}

// OperatorsConfirm shows that an operator can read the new share: Code stands beside it in the
// encrypted file.
type OperatorsConfirm struct {
	Index int // from 1
	Code  []byte
}

// OperatorsCommit puts the confirmed set in force.
type OperatorsCommit struct {
	Deal         []byte
	OperatorRoot []byte
	MAC          []byte // of Cluster as it will be
}

// OperatorsAbort drops a set that is not in force yet.
type OperatorsAbort struct{ Deal []byte }

// Names of the set that waits for its operators, and of the one in force.
const (
	ObjOperatorsNext = "operators/next"
	objOperators     = "operators/current"
)

// MACDomain implements MACed.
func (OperatorSet) MACDomain() string { return "hizo/mac/operators/1" }

// MACBody implements MACed. It covers everything but the confirmations, which Apply records.
func (o OperatorSet) MACBody() []byte {
	t := tuple(nil).bytes(o.Deal).bytes(o.Key).number(uint64(o.Threshold)).texts(o.Recipients)
	for _, list := range [][][]byte{o.Files, o.Proofs} {
		t = t.number(uint64(len(list)))
		for _, b := range list {
			t = t.bytes(b)
		}
	}
	return t
}

// OperatorSets returns the set that waits for its operators, and the one in force. The second is
// nil as long as the shares of genesis are in force.
func (s *Store) OperatorSets() (next, current *OperatorSet) {
	if o, ok := read[OperatorSet](s, ObjOperatorsNext); ok {
		next = &o
	}
	if o, ok := read[OperatorSet](s, objOperators); ok {
		current = &o
	}
	return next, current
}
