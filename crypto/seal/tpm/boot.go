package tpm

import (
	"bytes"
	"crypto/ecdsa"
	"errors"
	"fmt"

	"github.com/google/go-tpm/tpm2"
)

// Boot binds a seal to the machine's boot state, as measured by a set of PCRs. The seal's keys are
// protected by a password. The TPM releases that password only if the Approver key has signed the
// current PCR values. The boot state is checked only once, in Open.
type Boot struct {
	// Approver is the P-256 public key that verifies approvals of boot states. It can't be changed
	// after the seal is created.
	Approver  *ecdsa.PublicKey
	PCRs      []uint // PCR numbers (0 to 23) in the SHA-256 bank; may be changed later
	Approvals string // path of a file with one approval (see Approve) per line; not secret
}

// ErrBinding means that Config.Boot differs from the setting that the seal was created with.
var ErrBinding = errors.New("seal.tpm.boot was added, removed or given another approver after the node's keys were made; undo that change, or " + rejoinAdvice)

// BootError means that the machine's boot state has no valid approval. The keys are intact.
type BootError struct {
	State     BootState
	Approvals string
}

// Error returns a message that includes the command for approving the boot state.
func (e *BootError) Error() string {
	return fmt.Sprintf("this boot state is not approved; if you expect it, as after an update, run `hizod tpm approve --key KEY %s` "+
		"where the approver's key is, and add its output to %s", e.State, e.Approvals)
}

// The `bound` type is used when the seal is restricted to approved boot states. It holds the
// password that protects the seal's keys, as a TPM sealed data object. The object's policy is
// TPM2_PolicyAuthorize with the approver's key.
type bound struct {
	Parent   []byte `json:"parent"`   // TPM name (hash) of the storage key that encrypts Password
	Approver []byte `json:"approver"` // TPM name (hash) of the approver's key
	Password blob   `json:"password"`
}

// approver returns the TPM public area and name of the approver's key.
func (b *Boot) approver() (tpm2.TPMTPublic, *tpm2.TPM2BName, error) {
	public := identityTemplate()
	point, err := b.Approver.Bytes()
	if err != nil || len(point) != 65 {
		return public, nil, errApprover
	}
	public.ObjectAttributes = tpm2.TPMAObject{SignEncrypt: true, UserWithAuth: true}
	public.Unique = tpm2.NewTPMUPublicID(tpm2.TPMAlgECC, &tpm2.TPMSECCPoint{
		X: tpm2.TPM2BECCParameter{Buffer: point[1:33]}, Y: tpm2.TPM2BECCParameter{Buffer: point[33:]},
	})
	name, err := tpm2.ObjectName(&public)
	return public, name, err
}

func (c *conn) bind(parent storage) (*bound, error) {
	_, name, err := c.cfg.Boot.approver()
	if err != nil {
		return nil, err
	}
	policy, err := policyDigest(tpm2.PolicyAuthorize{
		KeySign: *name, PolicyRef: tpm2.TPM2BDigest{Buffer: []byte(policyRef)},
	})
	if err != nil {
		return nil, err
	}
	sealed, err := c.create(parent, tpm2.TPMTPublic{
		Type: tpm2.TPMAlgKeyedHash, NameAlg: tpm2.TPMAlgSHA256, AuthPolicy: tpm2.TPM2BDigest{Buffer: policy},
		ObjectAttributes: tpm2.TPMAObject{FixedTPM: true, FixedParent: true, AdminWithPolicy: true, NoDA: true},
		Parameters:       tpm2.NewTPMUPublicParms(tpm2.TPMAlgKeyedHash, &tpm2.TPMSKeyedHashParms{}),
	}, nil, c.password)
	return &bound{parent.Name, name.Buffer, sealed}, err
}

// readPassword returns the password that protects the seal's keys. If the seal is bound to the boot
// state, the TPM must release the password. Otherwise it is read from the state file.
func (c *conn) readPassword() (password []byte, err error) {
	if (c.state.Bound == nil) != (c.cfg.Boot == nil) {
		return nil, ErrBinding
	}
	if c.state.Bound == nil {
		return c.state.Password, nil
	}
	for range 8 { // retry: the TPM fails the policy if any PCR changes meanwhile, even an unrelated one
		if password, err = c.unseal(); !isAny(err, tpm2.TPMRCPCRChanged) {
			return password, err
		}
	}
	return nil, fmt.Errorf("the PCRs keep changing; start the node again when the machine has finished booting (%w)",
		err)
}

func (c *conn) unseal() ([]byte, error) {
	state, err := c.bootState()
	if err != nil {
		return nil, err
	}
	authorize, err := c.verifyApproval(state)
	if err != nil {
		return nil, err
	}
	parent, err := c.storageKey()
	if isAny(err, tpm2.TPMRCHandle) || err == nil && !bytes.Equal(parent.Name, c.state.Bound.Parent) {
		return nil, fmt.Errorf("the storage key at 0x81000001 was removed or replaced: %w", ErrOtherTPM)
	} else if err != nil {
		return nil, err
	}
	sealed, err := c.loadBlob(parent, c.state.Bound.Password)
	if err != nil {
		return nil, err
	}
	defer c.flush(sealed.Handle)
	policy, _, err := tpm2.PolicySession(c, tpm2.TPMAlgSHA256, 16, parent.salt, encryptOut)
	if err != nil {
		return nil, err
	}
	defer c.flush(policy.Handle())
	pcrs := state.policy()
	pcrs.PolicySession, authorize.PolicySession = policy.Handle(), policy.Handle()
	if _, err := pcrs.Execute(c); err != nil {
		return nil, err
	}
	if _, err := authorize.Execute(c); err != nil {
		return nil, err
	}
	r, err := tpm2.Unseal{
		ItemHandle: tpm2.AuthHandle{Handle: sealed.Handle, Name: sealed.named().Name, Auth: policy},
	}.Execute(c)
	if err != nil {
		return nil, err
	}
	return r.OutData.Buffer, nil
}

// verifyApproval asks the TPM to verify the signature that approves a boot state. It returns a
// TPM2_PolicyAuthorize command that contains the resulting verification ticket.
func (c *conn) verifyApproval(state BootState) (*tpm2.PolicyAuthorize, error) {
	public, name, err := c.cfg.Boot.approver()
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(name.Buffer, c.state.Bound.Approver) {
		return nil, ErrBinding
	}
	policy, digest, err := state.digests()
	if err != nil {
		return nil, err
	}
	signature, err := c.cfg.Boot.findApproval(state, digest)
	if err != nil {
		return nil, err
	}
	// Load the approver's key into the owner hierarchy. In the null hierarchy, the TPM would issue
	// a verification ticket that TPM2_PolicyAuthorize does not accept.
	key, err := tpm2.LoadExternal{InPublic: tpm2.New2B(public), Hierarchy: tpm2.TPMRHOwner}.Execute(c)
	if err != nil {
		return nil, err
	}
	defer c.flush(key.ObjectHandle)
	r, err := tpm2.VerifySignature{
		KeyHandle: key.ObjectHandle, Digest: tpm2.TPM2BDigest{Buffer: digest},
		Signature: tpm2.TPMTSignature{SigAlg: tpm2.TPMAlgECDSA,
			Signature: tpm2.NewTPMUSignature(tpm2.TPMAlgECDSA, &tpm2.TPMSSignatureECC{
				Hash: tpm2.TPMAlgSHA256, SignatureR: tpm2.TPM2BECCParameter{Buffer: signature[:32]},
				SignatureS: tpm2.TPM2BECCParameter{Buffer: signature[32:]},
			})},
	}.Execute(c)
	if err != nil {
		return nil, err
	}
	return &tpm2.PolicyAuthorize{
		ApprovedPolicy: tpm2.TPM2BDigest{Buffer: policy}, PolicyRef: tpm2.TPM2BDigest{Buffer: []byte(policyRef)},
		KeySign: *name, CheckTicket: r.Validation,
	}, nil
}

// ReadBootState returns the current values of the PCRs listed in cfg.Boot, which must be set. It
// can be called even while the seal is open. It returns ErrAccess, seal.ErrDevice, or an error if
// the TPM has no SHA-256 value for a PCR.
func ReadBootState(cfg Config) (state BootState, err error) {
	err = (&Seal{cfg: cfg.withDefaults()}).withConn(func(c *conn) error {
		state, err = c.bootState()
		return err
	})
	return state, err
}

func (c *conn) bootState() (BootState, error) {
	state := BootState{}
	for _, pcr := range c.cfg.Boot.PCRs {
		r, err := tpm2.PCRRead{PCRSelectionIn: selectPCRs(pcr)}.Execute(c)
		if err != nil {
			return nil, err
		}
		values := r.PCRValues.Digests
		if len(values) != 1 || len(values[0].Buffer) != 32 {
			return nil, fmt.Errorf(
				"the TPM has no SHA-256 value for PCR %d; switch the SHA-256 bank on in the firmware", pcr)
		}
		state[pcr] = [32]byte(values[0].Buffer)
	}
	return state, nil
}
