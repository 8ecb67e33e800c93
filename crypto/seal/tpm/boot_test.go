package tpm

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-tpm/tpm2"
)

func newApprover(t *testing.T) *ecdsa.PrivateKey {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	return key
}

// approveNow signs an approval for the TPM's current PCR values (its boot state).
func approveNow(t *testing.T, cfg Config, key *ecdsa.PrivateKey) BootState {
	state, err := ReadBootState(cfg)
	must(t, err)
	state, err = ParseBootState(state.String())
	must(t, err)
	line, err := Approve(key, state)
	must(t, err)
	old, _ := os.ReadFile(cfg.Boot.Approvals)
	must(t, os.WriteFile(cfg.Boot.Approvals, append(old, line+"\n"...), 0o644))
	return state
}

func bindTo(t *testing.T, cfg *Config) (*ecdsa.PrivateKey, BootState) {
	key := newApprover(t)
	cfg.Boot = &Boot{Approver: &key.PublicKey, PCRs: []uint{9, 4}, Approvals: cfg.File + ".approvals"}
	return key, approveNow(t, *cfg, key)
}

func TestPCRsChanged(t *testing.T) {
	chip, cfg := machine(t)
	cfg, set := tapped(t, cfg)
	key, before := bindTo(t, &cfg)
	s := open(t, cfg)
	intact := remember(t, s)
	if file, err := os.ReadFile(cfg.File); err != nil ||
		bytes.Contains(file, base64.StdEncoding.AppendEncode(nil, s.password)) {
		t.Fatalf("the state file has the password (%v)", err)
	}
	execute(t, cfg, tpm2.PCRExtend{
		PCRHandle: tpm2.AuthHandle{Handle: 9, Auth: tpm2.PasswordAuth(nil)},
		Digests:   tpm2.TPMLDigestValues{Digests: []tpm2.TPMTHA{{HashAlg: tpm2.TPMAlgSHA256, Digest: random(32)}}},
	})
	set(cutAt(0, false))
	must(t, intact(s)) // a seal that is already open keeps working
	must(t, s.Close())

	otherApprover := newApprover(t)
	now := approveNow(t, cfg, otherApprover)
	err := tryOpen(cfg)
	if _, ok := errors.AsType[*BootError](err); !ok ||
		!strings.Contains(err.Error(), "hizod tpm approve --key KEY "+now.String()) {
		t.Fatalf("got %v, want the command that approves", err)
	}
	says(t, tryOpen(Config{Device: cfg.Device, File: cfg.File}), ErrBinding, "undo that change")

	// The TPM itself must reject two attacks. In the first, the state file is edited to name
	// another approver key. In the second, a program falsely claims that the PCRs still have their
	// old, approved values.
	theirs := Config{Device: cfg.Device, File: cfg.File + ".edited", Boot: &Boot{
		&otherApprover.PublicKey, cfg.Boot.PCRs, cfg.Boot.Approvals,
	}}
	file, err := readState(cfg.File)
	must(t, err)
	_, name, err := theirs.Boot.approver()
	must(t, err)
	file.Bound.Approver = name.Buffer
	must(t, file.write(theirs.File))
	says(t, tryOpen(theirs), tpm2.TPMRCPolicyFail, "")
	was, is := before[9], now[9]
	set(func(_ []byte, send func() []byte) []byte { return bytes.ReplaceAll(send(), is[:], was[:]) })
	says(t, tryOpen(cfg), tpm2.TPMRCValue, "")
	set(plain)
	holds(t, cfg, 3)

	approveNow(t, cfg, key)
	s = open(t, cfg)
	must(t, errors.Join(intact(s), s.Close()))
	chip.PowerOff() // simulate a reboot into the old kernel
	must(t, chip.PowerOn())
	must(t, intact(open(t, cfg)))
}

func TestPCRsKeepChanging(t *testing.T) {
	_, cfg := machine(t)
	cfg, set := tapped(t, cfg)
	bindTo(t, &cfg)
	rejections := 12
	set(func(command []byte, send func() []byte) []byte {
		if codeOf(command) == tpm2.TPMCCUnseal && rejections > 0 {
			rejections--
			return []byte{0x80, 1, 0, 0, 0, 10, 0, 0, 0x01, 0x28}
		}
		return send()
	})
	says(t, tryOpen(cfg), tpm2.TPMRCPCRChanged, "start the node again")
	must(t, tryOpen(cfg))
}

func TestMalformedBootStates(t *testing.T) {
	value := "=" + strings.Repeat("ab", 32)
	for _, text := range []string{
		"", "7", "7=ab", "24" + value, "-1" + value, "7" + value + ",", "7" + value + ",7" + value,
	} {
		if state, err := ParseBootState(text); err == nil {
			t.Errorf("%q is read as %s", text, state)
		}
	}
}

func TestNoSecretOnTheBus(t *testing.T) {
	_, cfg := machine(t)
	setOwnerPassword(t, &cfg)
	bindTo(t, &cfg)
	listened, set := tapped(t, cfg)
	var mu sync.Mutex
	var heard []byte
	set(func(command []byte, send func() []byte) []byte {
		mu.Lock()
		defer mu.Unlock()
		response := send()
		heard = append(append(heard, command...), response...)
		return response
	})
	s := open(t, listened)
	intact := remember(t, s)
	must(t, s.Close())
	s = open(t, listened)
	must(t, intact(s))
	recordKey, err := s.mac(t.Context(), "kept")([]byte("message"))
	must(t, err)
	index := object{s.state.Index, execute(t, cfg, tpm2.NVReadPublic{NVIndex: s.state.Index}).NVName.Buffer}
	tableKey := execute(t, cfg, tpm2.NVRead{
		AuthHandle: (&conn{Seal: s}).authorize(index), NVIndex: index.named(), Size: tableKeySize,
	}).Data.Buffer
	mu.Lock()
	defer mu.Unlock()
	if !bytes.Contains(heard, s.state.Identity.Name) {
		t.Error("the tap did not hear what is public")
	}
	for name, secret := range map[string][]byte{
		"password": s.password, "owner's password": []byte(ownersPassword), "salt": s.salts["kept"],
		"record key": recordKey, "table key": tableKey,
	} {
		if bytes.Contains(heard, secret) {
			t.Errorf("the %s crossed the bus in the clear", name)
		}
	}
}
