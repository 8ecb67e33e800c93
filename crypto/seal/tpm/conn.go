package tpm

import (
	"bytes"
	"crypto/ecdsa"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpmutil"

	"github.com/hizo/hizo/crypto/seal"
)

// conn is a connection to the TPM device that lasts for one operation. It implements go-tpm's
// transport.TPM. Nothing stays loaded in the TPM between operations, so the seal survives a restart
// of the TPM.
type conn struct {
	*Seal
	device io.ReadWriteCloser
}

// withConn opens the TPM device, runs f, and closes the device. The caller must either hold s.turn,
// the semaphore that serializes TPM access, or be the only user of s.
func (s *Seal) withConn(f func(*conn) error) error {
	device, err := dial(s.cfg)
	switch {
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w (%v)", ErrAccess, err)
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%w (%s does not exist: switch the TPM on in the firmware, and under systemd install the drop-in tpm.conf of docs/operate/tpm.md)",
			seal.ErrDevice, s.cfg.Device)
	case err != nil:
		return fmt.Errorf("%w (%v)", seal.ErrDevice, err)
	}
	defer device.Close()
	return explainError(f(&conn{s, device}))
}

func dial(cfg Config) (io.ReadWriteCloser, error) {
	info, err := os.Stat(cfg.Device)
	if err != nil {
		return nil, err
	}
	if info.Mode()&fs.ModeCharDevice != 0 {
		// A TPM device file needs no deadline, because the kernel driver has its own timeouts.
		return os.OpenFile(cfg.Device, os.O_RDWR|syscall.O_NOCTTY, 0)
	}
	for deadline := time.Now().Add(cfg.Timeout); ; time.Sleep(time.Millisecond) {
		c, err := net.Dial("unix", cfg.Device)
		if err == nil {
			return c, c.SetDeadline(deadline)
		}
		// retry on EAGAIN, which occurs when swtpm's short listen backlog is full
		if !errors.Is(err, syscall.EAGAIN) || time.Now().After(deadline) {
			return nil, err
		}
	}
}

// Send implements transport.TPM: it sends one command and returns the response. It returns
// seal.ErrDevice if that fails, and tpm2.TPMRCRetry if the TPM stays busy.
func (c *conn) Send(command []byte) ([]byte, error) {
	c.pendingSince.CompareAndSwap(nil, new(time.Now()))
	response, err := tpmutil.RunCommandRaw(c.device, command)
	if err != nil {
		return nil, fmt.Errorf("%w (TPM %s: %v)", seal.ErrDevice, c.cfg.Device, err)
	}
	c.pendingSince.Store(nil)
	if response == nil { // the TPM stayed busy, and go-tpm gave up retrying the command
		return nil, tpm2.TPMRCRetry
	}
	return response, nil
}

// These options make a session encrypt the first parameter of a command, of its response, or of
// both (TPM 2.0 Library, Part 1, section 21).
var (
	encryptIn   = tpm2.AESEncryption(128, tpm2.EncryptIn)
	encryptOut  = tpm2.AESEncryption(128, tpm2.EncryptOut)
	encryptBoth = tpm2.AESEncryption(128, tpm2.EncryptInOut)
)

// session returns an HMAC session for one command. With such a session, the password itself is not
// sent over the bus to the TPM.
func session(password []byte, options ...tpm2.AuthOption) tpm2.Session {
	return tpm2.HMAC(tpm2.TPMAlgSHA256, 16, append(options, tpm2.Auth(password))...)
}

// authorize returns the authorization for one command that uses the key or NV index o. The TPM
// session is not salted. A salt would protect a weak password from guessing, but this password is
// random.
func (c *conn) authorize(o object, options ...tpm2.AuthOption) tpm2.AuthHandle {
	return tpm2.AuthHandle{Handle: o.Handle, Name: o.named().Name, Auth: session(c.password, options...)}
}

// flush unloads a key or a session from the TPM. Errors are ignored, because the TPM's resource
// manager or the next call to conn.sweep unloads leftovers.
func (c *conn) flush(h tpm2.TPMHandle) { _, _ = tpm2.FlushContext{FlushHandle: h}.Execute(c) }

// sweep unloads the keys and sessions that an interrupted operation left in the TPM. The TPM has
// room for only three loaded keys and three sessions. sweep cannot affect other programs: either a
// resource manager hides their handles, or this program has exclusive use of the TPM.
func (c *conn) sweep() {
	for _, kind := range []tpm2.TPMHT{tpm2.TPMHTTransient, tpm2.TPMHTHMACSession} {
		loaded, _ := c.handles(kind) // if the TPM has failed, the next command reports it
		for _, h := range loaded {
			c.flush(h)
		}
	}
}

// handles lists up to 64 handles of one kind.
func (c *conn) handles(kind tpm2.TPMHT) ([]tpm2.TPMHandle, error) {
	r, err := tpm2.GetCapability{
		Capability: tpm2.TPMCapHandles, Property: uint32(kind) << 24, PropertyCount: 64,
	}.Execute(c)
	if err != nil {
		return nil, err
	}
	list, err := r.CapabilityData.Data.Handles()
	if err != nil {
		return nil, err
	}
	return list.Handle, nil
}

// readPublic returns the public part of a key. It returns ErrOtherTPM if the handle is empty or
// holds a different key.
func (c *conn) readPublic(key object) (*tpm2.TPMTPublic, error) {
	r, err := tpm2.ReadPublic{ObjectHandle: key.Handle}.Execute(c)
	if isAny(err, tpm2.TPMRCHandle) {
		return nil, ErrOtherTPM
	} else if err != nil {
		return nil, err
	}
	public, err := r.OutPublic.Contents()
	if err != nil {
		return nil, err
	}
	// Verify the key by computing its TPM name, a hash of its public part. Do not trust the name in
	// the response, which is not authenticated.
	if name, err := tpm2.ObjectName(public); err != nil || !bytes.Equal(name.Buffer, key.Name) {
		return nil, ErrOtherTPM
	}
	return public, nil
}

func (c *conn) identityKey() (*ecdsa.PublicKey, error) {
	public, err := c.readPublic(c.state.Identity)
	if err != nil {
		return nil, err
	}
	key, err := tpm2.Pub(*public)
	if key, ok := key.(*ecdsa.PublicKey); ok && err == nil {
		return key, nil
	}
	return nil, ErrFile
}

func (c *conn) describe() (seal.Description, error) {
	r, err := tpm2.GetCapability{
		Capability: tpm2.TPMCapTPMProperties, Property: uint32(tpm2.TPMPTManufacturer), PropertyCount: 7,
	}.Execute(c)
	if err != nil {
		return seal.Description{}, err
	}
	list, err := r.CapabilityData.Data.TPMProperties()
	if err != nil {
		return seal.Description{}, err
	}
	d := seal.Description{Name: "TPM " + c.cfg.Device}
	var text []byte
	for _, p := range list.TPMProperty {
		switch {
		case p.Property == tpm2.TPMPTManufacturer:
			text = append(binary.BigEndian.AppendUint32(text, p.Value), ' ')
		case p.Property <= tpm2.TPMPTVendorString4:
			text = binary.BigEndian.AppendUint32(text, p.Value)
		case p.Property == tpm2.TPMPTFirmwareVersion1:
			d.Version = fmt.Sprintf("%d.%d", p.Value>>16, p.Value&0xffff)
		}
	}
	d.Product = strings.Join(strings.FieldsFunc(string(text), func(r rune) bool { return r <= ' ' || r > '~' }), " ")
	return d, nil
}
