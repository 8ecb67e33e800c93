package shares

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"

	"github.com/cloudflare/circl/group"
	"github.com/cloudflare/circl/secretsharing"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/secret"
)

// MaxCount is the maximum number of shares that a secret can be split into.
const MaxCount = 64

var (
	// ErrOtherCluster means that a share belongs to another cluster.
	ErrOtherCluster = errors.New("this share belongs to another cluster")
	// ErrOtherSet means that a node's share was given where a key holder's share was expected, or
	// vice versa.
	ErrOtherSet = errors.New("this share belongs to the other set: nodes and key holders have different shares")
	// ErrOtherDeal means that a share belongs to an earlier or later set of Shamir shares than the
	// expected one.
	ErrOtherDeal = errors.New("this share is from another share set; use the newest share")
	// ErrWrongShare matches any *WrongShareError in errors.Is.
	ErrWrongShare = errors.New("wrong share")
	// ErrDuplicateShare matches any *DuplicateShareError in errors.Is.
	ErrDuplicateShare = errors.New("the same share was given twice")
	// ErrTooFew matches any *TooFewError in errors.Is.
	ErrTooFew = errors.New("not enough shares")
	// ErrProof means that a node did not prove possession of its share.
	ErrProof = errors.New(
		"the proof does not match the share: the node can't read its share, or the proof belongs to another share set")
	// ErrThreshold means that the threshold or the number of shares is out of range.
	ErrThreshold = fmt.Errorf("the threshold must be at least 1 and at most the number of shares, and those at most %d",
		MaxCount)
)

// WrongShareError means that a share does not match the Commitment that is stored for its index.
type WrongShareError struct{ Index uint8 }

// Error names the share's index, but not its value.
func (e *WrongShareError) Error() string {
	return fmt.Sprintf("wrong share: number %d differs from the one that was issued; check the text for mistakes", e.Index)
}

// Is reports whether target is ErrWrongShare.
func (*WrongShareError) Is(target error) bool { return target == ErrWrongShare }

// DuplicateShareError means that a share was entered twice.
type DuplicateShareError struct{ Index uint8 }

// Error names the share's index.
func (e *DuplicateShareError) Error() string {
	return fmt.Sprintf("share number %d was given twice; another one is needed", e.Index)
}

// Is reports whether target is ErrDuplicateShare.
func (*DuplicateShareError) Is(target error) bool { return target == ErrDuplicateShare }

// TooFewError means that more shares are needed.
type TooFewError struct{ Have, Need int }

// Error says how many shares are present and how many are needed.
func (e *TooFewError) Error() string {
	return fmt.Sprintf("%d of %d needed shares are there: more key holders have to enter theirs", e.Have, e.Need)
}

// Is reports whether target is ErrTooFew.
func (*TooFewError) Is(target error) bool { return target == ErrTooFew }

// Commitment is the salted SHA-256 hash of one share. It reveals nothing about the share.
type Commitment struct {
	Index uint8
	Salt  [16]byte
	Hash  [32]byte
}

// Deal is the public metadata of one set of Shamir shares. It is replicated unencrypted.
type Deal struct {
	Cluster     [16]byte
	Set         Set
	ID          DealID
	Threshold   uint8
	Count       uint8
	Commitments []Commitment // one commitment per share, in index order from 1 to Count
}

// Split generates a 32-byte secret and splits it into n Shamir shares, with the indexes 1 to n. The
// t argument is the threshold: any t shares reconstruct the secret, and fewer reveal nothing. The
// caller wipes the secret and the shares.
//
// Split requires 1 ≤ t ≤ n ≤ MaxCount, and returns ErrThreshold otherwise. It also returns an error
// if the `set` argument is neither NodeSet nor KeyHolderSet.
func Split(cluster [16]byte, set Set, t, n int) (secret.Bytes, Deal, []Share, error) {
	if !set.valid() {
		return secret.Bytes{}, Deal{}, nil, fmt.Errorf("split: unknown set %d", set)
	}
	if t < 1 || n < t || n > MaxCount {
		return secret.Bytes{}, Deal{}, nil, fmt.Errorf("split %d of %d: %w", t, n, ErrThreshold)
	}
	deal := Deal{Cluster: cluster, Set: set, Threshold: uint8(t), Count: uint8(n), Commitments: make([]Commitment, n)}
	rand.Read(deal.ID[:])

	scalar := group.Ristretto255.RandomNonZeroScalar(rand.Reader)
	// secretsharing.New takes the threshold minus one, which is the largest number of shares that
	// reveals nothing about the secret.
	dealt := secretsharing.New(rand.Reader, uint(t-1), scalar).Share(uint(n))

	list := make([]Share, n)
	for i, d := range dealt {
		value, err := d.Value.MarshalBinary()
		if err != nil {
			return secret.Bytes{}, Deal{}, nil, fmt.Errorf("encode share: %w", err)
		}
		list[i] = Share{
			Cluster: cluster, Set: set, Deal: deal.ID,
			Threshold: deal.Threshold, Index: uint8(i + 1), value: secret.New(value),
		}
		c := Commitment{Index: list[i].Index}
		rand.Read(c.Salt[:])
		c.Hash = commit(list[i], c.Salt)
		deal.Commitments[i] = c
	}
	root, err := deal.secret(scalar)
	if err != nil {
		return secret.Bytes{}, Deal{}, nil, err
	}
	return root, deal, list, nil
}

// commit returns the salted hash of all fields of a share. The share's value has 252 random bits,
// so it can't be guessed from the hash.
func commit(s Share, salt [16]byte) [32]byte {
	return sha256.Sum256(aad.Tuple("hizo/share/commitment/v1", salt[:],
		s.Cluster[:], []byte{byte(s.Set)}, s.Deal[:], []byte{s.Threshold}, []byte{s.Index}, s.value.Reveal()))
}

// The secret method derives the 32-byte secret with HKDF-SHA256 (RFC 5869). Its input is the scalar
// reconstructed from the shares.
func (d Deal) secret(scalar group.Scalar) (secret.Bytes, error) {
	ikm, err := scalar.MarshalBinary()
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("encode scalar: %w", err)
	}
	defer clear(ikm)
	key, err := hkdf.Key(sha256.New, ikm, aad.Tuple("hizo/deal/v1", d.Cluster[:], []byte{byte(d.Set)}, d.ID[:]),
		"hizo/deal/secret/v1", 32)
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("derive the shared secret: %w", err)
	}
	return secret.New(key), nil
}

// Check returns nil if s is one of the shares that d describes. Otherwise it returns
// ErrOtherCluster, ErrOtherSet, ErrOtherDeal or a *WrongShareError.
func (d Deal) Check(s Share) error {
	switch {
	case s.Cluster != d.Cluster:
		return ErrOtherCluster
	case s.Set != d.Set:
		return ErrOtherSet
	case s.Deal != d.ID:
		return ErrOtherDeal
	}
	for _, c := range d.Commitments {
		if c.Index != s.Index {
			continue
		}
		// The hash also covers the threshold, so a modified threshold is detected.
		if got := commit(s, c.Salt); subtle.ConstantTimeCompare(got[:], c.Hash[:]) == 1 {
			return nil
		}
		break
	}
	return &WrongShareError{Index: s.Index}
}

// Combine reconstructs the 32-byte secret from at least d.Threshold shares, in any order. The
// caller wipes the secret. All given shares are verified first, even if there are more than needed.
// It returns the errors of Check, a *DuplicateShareError or a *TooFewError.
func (d Deal) Combine(list []Share) (secret.Bytes, error) {
	var seen [256]bool
	for _, s := range list {
		if err := d.Check(s); err != nil {
			return secret.Bytes{}, err
		}
		// Reject duplicate indexes, on which secretsharing.Recover would panic.
		if seen[s.Index] {
			return secret.Bytes{}, &DuplicateShareError{Index: s.Index}
		}
		seen[s.Index] = true
	}
	if d.Threshold == 0 || len(list) < int(d.Threshold) {
		return secret.Bytes{}, &TooFewError{Have: len(list), Need: int(d.Threshold)}
	}
	var out secret.Bytes
	var err error
	secret.Do(func() { out, err = d.interpolate(list[:d.Threshold]) })
	return out, err
}

// interpolate computes the secret from exactly Threshold verified shares.
func (d Deal) interpolate(list []Share) (secret.Bytes, error) {
	points := make([]secretsharing.Share, len(list))
	for i, s := range list {
		value := group.Ristretto255.NewScalar()
		if err := value.UnmarshalBinary(s.value.Reveal()); err != nil {
			return secret.Bytes{}, &WrongShareError{Index: s.Index}
		}
		points[i] = secretsharing.Share{ID: group.Ristretto255.NewScalar().SetUint64(uint64(s.Index)), Value: value}
	}
	scalar, err := secretsharing.Recover(uint(d.Threshold-1), points)
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("combine shares: %w", err)
	}
	return d.secret(scalar)
}

// Prove returns a 32-byte proof that a node holds the share s, which the leader checks with
// VerifyProof. The proof is an HMAC-SHA256 (RFC 2104) of the share's metadata and the other
// arguments, keyed with the share's value. The `number` argument identifies the set of shares.
func Prove(s Share, nonce []byte, number uint64, node string) []byte {
	m := hmac.New(sha256.New, s.value.Reveal())
	b := aad.AppendString(nil, "hizo/share/proof/v1")
	b = aad.AppendBytes(b, s.Cluster[:])
	b = aad.AppendByte(b, byte(s.Set))
	b = aad.AppendBytes(b, s.Deal[:])
	b = aad.AppendByte(b, s.Index)
	b = aad.AppendBytes(b, nonce)
	b = aad.AppendUint64(b, number)
	b = aad.AppendString(b, node)
	m.Write(b)
	return m.Sum(nil)
}

// VerifyProof checks a result of Prove in constant time. It returns ErrProof if proof does not
// match the other arguments.
func VerifyProof(s Share, nonce []byte, number uint64, node string, proof []byte) error {
	if !hmac.Equal(Prove(s, nonce, number, node), proof) {
		return ErrProof
	}
	return nil
}

const dealFormat = 1

// MarshalBinary encodes d in 28+48×Count bytes. It returns ErrFormat if the Set, Threshold, Count
// or Commitments field is invalid. The layout is:
//
//	format(1) cluster(16) set(1) id(8) threshold(1) count(1) { salt(16) hash(32) } × count
func (d Deal) MarshalBinary() ([]byte, error) {
	if err := d.valid(); err != nil {
		return nil, err
	}
	b := make([]byte, 0, 28+48*len(d.Commitments))
	b = append(b, dealFormat)
	b = append(b, d.Cluster[:]...)
	b = append(b, byte(d.Set))
	b = append(b, d.ID[:]...)
	b = append(b, d.Threshold, d.Count)
	for _, c := range d.Commitments {
		b = append(b, c.Salt[:]...)
		b = append(b, c.Hash[:]...)
	}
	return b, nil
}

// UnmarshalBinary decodes a result of MarshalBinary. For any other input it returns ErrFormat and
// leaves d unchanged.
func (d *Deal) UnmarshalBinary(b []byte) error {
	if len(b) < 28 || b[0] != dealFormat || len(b) != 28+48*int(b[27]) {
		return ErrFormat
	}
	out := Deal{Set: Set(b[17]), Threshold: b[26], Count: b[27], Commitments: make([]Commitment, b[27])}
	copy(out.Cluster[:], b[1:17])
	copy(out.ID[:], b[18:26])
	for i, b := 0, b[28:]; len(b) > 0; i, b = i+1, b[48:] {
		out.Commitments[i].Index = uint8(i + 1)
		copy(out.Commitments[i].Salt[:], b)
		copy(out.Commitments[i].Hash[:], b[16:])
	}
	if err := out.valid(); err != nil {
		return err
	}
	*d = out
	return nil
}

func (d Deal) valid() error {
	if !d.Set.valid() || d.Threshold == 0 || d.Threshold > d.Count || d.Count > MaxCount ||
		len(d.Commitments) != int(d.Count) {
		return ErrFormat
	}
	for i, c := range d.Commitments {
		if int(c.Index) != i+1 {
			return ErrFormat
		}
	}
	return nil
}
