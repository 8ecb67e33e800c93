package tpm

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"

	"github.com/google/go-tpm/tpm2"

	"github.com/hizo/hizo/crypto/seal"
)

// These handle ranges come from the TCG's "Registry of Reserved TPM 2.0 Handles and Localities". A
// seal picks random handles in the ranges reserved for the TPM's owner. If a handle is already in
// use, setup fails and leaves the existing object unchanged.
const (
	storageHandle       tpm2.TPMHandle = 0x81000001
	firstKey, keyRange  tpm2.TPMHandle = 0x81020000, 0x7e0000
	firstIndex, nvRange tpm2.TPMHandle = 0x01800000, 0x400000
)

func keyTemplate(kind tpm2.TPMAlgID, parameters tpm2.TPMUPublicParms) tpm2.TPMTPublic {
	return tpm2.TPMTPublic{Type: kind, NameAlg: tpm2.TPMAlgSHA256, Parameters: parameters,
		ObjectAttributes: tpm2.TPMAObject{
			FixedTPM: true, FixedParent: true, SensitiveDataOrigin: true, UserWithAuth: true, SignEncrypt: true,
			// NoDA exempts the key from the TPM's dictionary attack lockout, which treats each
			// power loss as a wrong password.
			NoDA: true,
		}}
}

func identityTemplate() tpm2.TPMTPublic {
	return keyTemplate(tpm2.TPMAlgECC, tpm2.NewTPMUPublicParms(tpm2.TPMAlgECC, &tpm2.TPMSECCParms{
		CurveID: tpm2.TPMECCNistP256,
		Scheme: tpm2.TPMTECCScheme{
			Scheme: tpm2.TPMAlgECDSA, Details: tpm2.NewTPMUAsymScheme(tpm2.TPMAlgECDSA,
				&tpm2.TPMSSigSchemeECDSA{HashAlg: tpm2.TPMAlgSHA256}),
		},
	}))
}

func wrappingTemplate() tpm2.TPMTPublic {
	return keyTemplate(tpm2.TPMAlgKeyedHash, tpm2.NewTPMUPublicParms(tpm2.TPMAlgKeyedHash, &tpm2.TPMSKeyedHashParms{
		Scheme: tpm2.TPMTKeyedHashScheme{
			Scheme: tpm2.TPMAlgHMAC, Details: tpm2.NewTPMUSchemeKeyedHash(tpm2.TPMAlgHMAC,
				&tpm2.TPMSSchemeHMAC{HashAlg: tpm2.TPMAlgSHA256}),
		},
	}))
}

// setUp reads the state file. If the file is missing, or shows that an earlier setup was
// interrupted, setUp creates a new seal.
func (c *conn) setUp() (err error) {
	c.state, err = readState(c.cfg.File)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil || !c.state.Unfinished:
		return err
	default:
		if err := c.remove(); err != nil {
			return err
		}
	}
	// Base64 encoding keeps zero bytes out of the password, because go-tpm's sessions truncate a
	// password at the first zero byte. The result has 32 bytes, the most that a TPM accepts.
	c.password = base64.RawStdEncoding.AppendEncode(nil, random(24))
	c.state = state{Format: stateFormat, Unfinished: true, Index: firstIndex + rand.N(nvRange)}
	if err = c.provision(); err != nil && c.state.Wrapping.Handle != 0 {
		_ = c.remove() // if the cleanup fails, the state file remains and the next Open cleans up
	}
	clear(c.password)
	c.password = nil // make Open read the password back, as it does on every later start
	return err
}

func (c *conn) provision() error {
	password, err := c.ownerPassword()
	if err != nil {
		return err
	}
	defer clear(password)
	parent, err := c.storageKey()
	if isAny(err, tpm2.TPMRCHandle) {
		parent, err = c.makeStorageKey(password)
	}
	if err != nil {
		return fmt.Errorf("storage key: %w", err)
	}
	if c.cfg.Boot == nil {
		c.state.Password = bytes.Clone(c.password)
	} else if c.state.Bound, err = c.bind(parent); err != nil {
		return err
	}
	identity, err := c.create(parent, identityTemplate(), c.password, nil)
	if err != nil {
		return asUnsupported("P-256 keys", err)
	}
	wrapping, err := c.create(parent, wrappingTemplate(), c.password, nil)
	if err != nil {
		return asUnsupported("HMAC-SHA-256", err)
	}
	h := firstKey + rand.N(keyRange-1)
	c.state.Identity, c.state.Wrapping = object{h, identity.Name}, object{h + 1, wrapping.Name}
	// Write the handles to the state file before persisting the keys in the TPM, so that the keys
	// can be found and removed after a crash.
	if err := c.state.write(c.cfg.File); err != nil {
		return err
	}
	for i, b := range []blob{identity, wrapping} {
		key, err := c.loadBlob(parent, b)
		if err != nil {
			return err
		}
		err = c.evict(owner(password, parent.salt), key, h+tpm2.TPMHandle(i))
		c.flush(key.Handle)
		if err != nil {
			return err
		}
	}
	if _, err := c.hmac([]byte("probe")); err != nil {
		return err
	}
	_, err = tpm2.NVDefineSpace{
		AuthHandle: owner(password, parent.salt, encryptIn), Auth: tpm2.TPM2BAuth{Buffer: c.password},
		PublicInfo: tpm2.New2B(tpm2.TPMSNVPublic{
			NVIndex: c.state.Index, NameAlg: tpm2.TPMAlgSHA256, DataSize: tableKeySize,
			AuthPolicy: tpm2.TPM2BDigest{Buffer: c.state.indexMarker()},
			Attributes: tpm2.TPMANV{AuthRead: true, AuthWrite: true, NoDA: true, NT: tpm2.TPMNTOrdinary},
		}),
	}.Execute(c)
	if err != nil {
		return fmt.Errorf("create the NV index: %w", err)
	}
	return c.writeTable(map[seal.Handle][]byte{})
}

// remove deletes the TPM objects of c.state, and then the state file.
func (c *conn) remove() error {
	password, err := c.ownerPassword()
	if err != nil {
		return err
	}
	defer clear(password)
	c.sweep()
	for _, key := range []object{c.state.Identity, c.state.Wrapping} {
		if _, err = c.readPublic(key); err == nil {
			err = c.evict(owner(password), key, key.Handle)
		}
		if err != nil && !errors.Is(err, ErrOtherTPM) {
			return err
		}
	}
	index, err := c.findIndex()
	if err == nil {
		_, err = tpm2.NVUndefineSpace{AuthHandle: owner(password), NVIndex: index.named()}.Execute(c)
	}
	if err != nil && !errors.Is(err, ErrOtherTPM) {
		return explainOwnerError(err)
	}
	for _, path := range []string{c.nextFile(), c.cfg.File} {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func (s *Seal) ownerPassword() ([]byte, error) {
	if s.cfg.OwnerPasswordFile == "" {
		return nil, nil
	}
	content, err := seal.ReadSecretFile(s.cfg.OwnerPasswordFile)
	if err != nil {
		return nil, fmt.Errorf("seal.tpm.owner_password_file: %w", err)
	}
	return bytes.TrimRight(content.Reveal(), "\r\n"), nil
}

func owner(password []byte, options ...tpm2.AuthOption) tpm2.AuthHandle {
	return tpm2.AuthHandle{Handle: tpm2.TPMRHOwner, Auth: session(password, options...)}
}

// evict runs TPM2_EvictControl. It persists a loaded key at the given handle, or deletes the key if
// it is already persistent.
func (c *conn) evict(owner tpm2.AuthHandle, key object, at tpm2.TPMHandle) error {
	_, err := tpm2.EvictControl{Auth: owner, ObjectHandle: key.named(), PersistentHandle: at}.Execute(c)
	return explainOwnerError(err)
}

// The `storage` type is the TPM's storage key, the parent of the seal's keys. The storage key has
// no password, and other programs use it too.
type storage struct {
	object
	salt tpm2.AuthOption // option that salts a TPM session with a secret that only this TPM can decrypt
}

func (s storage) use(options ...tpm2.AuthOption) tpm2.AuthHandle {
	return tpm2.AuthHandle{Handle: s.Handle, Name: s.named().Name, Auth: session(nil, options...)}
}

func (c *conn) storageKey() (storage, error) {
	r, err := tpm2.ReadPublic{ObjectHandle: storageHandle}.Execute(c)
	if err != nil {
		return storage{}, err
	}
	public, err := r.OutPublic.Contents()
	if err != nil {
		return storage{}, err
	}
	name, err := tpm2.ObjectName(public)
	if err != nil {
		return storage{}, err
	}
	return storage{object{storageHandle, name.Buffer}, tpm2.Salted(storageHandle, *public)}, nil
}

// makeStorageKey creates the storage key and persists it in the TPM. If the key were not persisted,
// every start would have to derive it again, which requires the owner password.
func (c *conn) makeStorageKey(password []byte) (storage, error) {
	r, err := tpm2.CreatePrimary{PrimaryHandle: owner(password), InPublic: tpm2.New2B(tpm2.ECCSRKTemplate)}.Execute(c)
	if err != nil {
		return storage{}, asUnsupported("P-256 keys", explainOwnerError(err))
	}
	defer c.flush(r.ObjectHandle)
	if err := c.evict(owner(password), object{r.ObjectHandle, r.Name.Buffer}, storageHandle); err != nil {
		return storage{}, err
	}
	return c.storageKey()
}

// blob is a TPM key or data object that is stored outside the TPM, encrypted under the storage key.
type blob struct {
	Name    []byte `json:"-"`
	Public  []byte `json:"public"`
	Private []byte `json:"private"`
}

// create creates a TPM key. If the `data` argument is set, it creates a sealed data object instead.
// It does not load the result into the TPM, because some TPMs lack the combined TPM2_CreateLoaded
// command.
func (c *conn) create(parent storage, template tpm2.TPMTPublic, password, data []byte) (blob, error) {
	r, err := tpm2.Create{
		ParentHandle: parent.use(parent.salt, encryptBoth), InPublic: tpm2.New2B(template),
		InSensitive: tpm2.TPM2BSensitiveCreate{Sensitive: &tpm2.TPMSSensitiveCreate{
			UserAuth: tpm2.TPM2BAuth{Buffer: password},
			Data:     tpm2.NewTPMUSensitiveCreate(&tpm2.TPM2BSensitiveData{Buffer: data}),
		}},
	}.Execute(c)
	if isAny(err, tpm2.TPMRCBadAuth, tpm2.TPMRCAuthFail, tpm2.TPMRCAuthUnavailable) {
		return blob{}, &seal.UnsupportedError{Lacks: "a storage key without a password at handle 0x81000001", Err: err}
	} else if err != nil {
		return blob{}, fmt.Errorf("generate a key: %w", err)
	}
	public, err := r.OutPublic.Contents()
	if err != nil {
		return blob{}, err
	}
	name, err := tpm2.ObjectName(public)
	if err != nil {
		return blob{}, err
	}
	return blob{name.Buffer, r.OutPublic.Bytes(), r.OutPrivate.Buffer}, nil
}

// loadBlob loads b into the TPM. The caller must unload the returned object with flush.
func (c *conn) loadBlob(parent storage, b blob) (object, error) {
	r, err := tpm2.Load{
		ParentHandle: parent.use(), InPublic: tpm2.BytesAs2B[tpm2.TPMTPublic](b.Public),
		InPrivate: tpm2.TPM2BPrivate{Buffer: b.Private},
	}.Execute(c)
	if err != nil {
		return object{}, fmt.Errorf("load a key: %w", err)
	}
	return object{r.ObjectHandle, r.Name.Buffer}, nil
}
