package tpm

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/big"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/google/go-tpm/tpm2"
)

// MaxPCR is the highest platform configuration register (PCR) number. The lowest is 0.
const MaxPCR = 23

const (
	approvalAlgorithm = "ecdsa-p256-sha256"
	// policyRef is included in the signed data of each boot state approval. It prevents a signature
	// that was created for another program from serving as an approval.
	policyRef = "hizo/seal/tpm/boot/v1"
)

var errApprover = errors.New("the approver's key must be a P-256 key")

// BootState maps PCR numbers to their SHA-256 values.
type BootState map[uint][32]byte

// String formats the boot state as "7=HEX,9=HEX", sorted by PCR number.
func (s BootState) String() string {
	var parts []string
	for _, pcr := range slices.Sorted(maps.Keys(s)) {
		parts = append(parts, fmt.Sprintf("%d=%x", pcr, s[pcr]))
	}
	return strings.Join(parts, ",")
}

// ParseBootState parses a result of BootState.String. The text must name at least one PCR. Each PCR
// must be in the range 0 to MaxPCR, appear only once, and have a value of 64 hex digits. Any other
// text is an error.
func ParseBootState(text string) (BootState, error) {
	state := BootState{}
	for part := range strings.SplitSeq(text, ",") {
		number, digits, _ := strings.Cut(part, "=")
		pcr, badNumber := strconv.ParseUint(number, 10, 8)
		value, badValue := hex.DecodeString(digits)
		if _, twice := state[uint(pcr)]; badNumber != nil || badValue != nil || pcr > MaxPCR || len(value) != 32 ||
			twice {
			return nil, fmt.Errorf("%q: a boot state names each PCR (0 to %d) once, with 64 hex digits; `hizod tpm boot-state` prints one", part, MaxPCR)
		}
		state[uint(pcr)] = [32]byte(value)
	}
	return state, nil
}

func selectPCRs(pcrs ...uint) tpm2.TPMLPCRSelection {
	return tpm2.TPMLPCRSelection{PCRSelections: []tpm2.TPMSPCRSelection{
		{Hash: tpm2.TPMAlgSHA256, PCRSelect: tpm2.PCClientCompatible.PCRs(pcrs...)},
	}}
}

// policy returns the TPM2_PolicyPCR command that succeeds only in this boot state (TPM 2.0 Library,
// Part 3, section 23.7).
func (s BootState) policy() tpm2.PolicyPCR {
	pcrs, sum := slices.Sorted(maps.Keys(s)), sha256.New()
	for _, pcr := range pcrs {
		value := s[pcr]
		sum.Write(value[:])
	}
	return tpm2.PolicyPCR{Pcrs: selectPCRs(pcrs...), PcrDigest: tpm2.TPM2BDigest{Buffer: sum.Sum(nil)}}
}

// digests returns the TPM policy digest for this boot state, and the digest that an approver must
// sign to approve the state (TPM 2.0 Library, Part 3, section 23.16).
func (s BootState) digests() (policy, signed []byte, err error) {
	policy, err = policyDigest(s.policy())
	sum := sha256.Sum256(slices.Concat(policy, []byte(policyRef)))
	return policy, sum[:], err
}

func policyDigest(command tpm2.PolicyCommand) ([]byte, error) {
	calculator, err := tpm2.NewPolicyCalculator(tpm2.TPMAlgSHA256)
	if err != nil {
		return nil, err
	}
	err = command.Update(calculator)
	return calculator.Hash().Digest, err
}

// Approve returns a signed approval of a boot state, for use with TPM2_PolicyAuthorize (TPM 2.0
// Library, Part 3, section 23.16). It needs no TPM, and returns an error unless the key is a P-256
// key. The approval never expires, and is valid for every seal whose Boot.Approver is this key. The
// result is one line, in which R and S are the ECDSA signature values, 64 hex digits each:
//
//	STATE ecdsa-p256-sha256 RS
func Approve(key *ecdsa.PrivateKey, state BootState) (string, error) {
	if key.Curve != elliptic.P256() {
		return "", errApprover
	}
	_, digest, err := state.digests()
	if err != nil {
		return "", err
	}
	r, s, err := ecdsa.Sign(rand.Reader, key, digest)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%s %s %064x%064x", state, approvalAlgorithm, r, s), nil
}

// findApproval searches the approvals file for a valid signature of the boot state, and returns
// that signature. It returns a *BootError if there is none. Invalid lines are skipped.
func (b *Boot) findApproval(state BootState, digest []byte) ([]byte, error) {
	content, err := os.ReadFile(b.Approvals)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("seal.tpm.boot.approvals_file: %w", err)
	}
	var rejection error = &BootError{state, b.Approvals}
	wrong := false
	for line := range strings.Lines(string(content)) {
		digits, ok := strings.CutPrefix(strings.TrimSpace(line), state.String()+" "+approvalAlgorithm+" ")
		if !ok {
			continue
		}
		sig, err := hex.DecodeString(digits)
		if err == nil && len(sig) == 64 && ecdsa.Verify(b.Approver, digest, new(big.Int).SetBytes(sig[:32]),
			new(big.Int).SetBytes(sig[32:])) {
			return sig, nil
		}
		wrong = true
	}
	if wrong {
		rejection = fmt.Errorf("%w (its line for this state is damaged or signed by another key)", rejection)
	}
	return nil, rejection
}
