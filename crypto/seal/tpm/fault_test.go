package tpm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/google/go-tpm/tpm2"
	"golang.org/x/term"

	"github.com/hizo/hizo/crypto/seal"
)

// restarts turns the TPM off and on five times, using the given functions, while 16 goroutines use
// the seal. Five restarts are enough to expose a lockout, which swtpm can enter after three power
// losses.
func restarts(t *testing.T, s *Seal, off, on func()) {
	intact := remember(t, s)
	ctx, stop := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	defer callers.Wait()
	defer stop()
	for i := range 16 {
		callers.Go(func() {
			for ctx.Err() == nil {
				errs := []error{intact(s)}
				if i == 0 {
					errs = append(errs, seal.EnsureKey(t.Context(), s, "passing"), s.DestroyKey(t.Context(), "passing"))
				}
				for _, err := range errs {
					if err != nil && !errors.Is(err, seal.ErrDevice) {
						t.Error(err)
						return
					}
				}
			}
		})
	}
	for range 5 {
		off()
		says(t, s.Healthy(t.Context()), seal.ErrDevice, "check that it is connected")
		on()
		must(t, intact(s))
	}
}

func TestRestartUnderLoad(t *testing.T) {
	chip, cfg := machine(t)
	restarts(t, open(t, cfg), chip.PowerOff, func() { must(t, chip.PowerOn()) })
}

// The test simulates the kernel's TPM resource manager with a pseudo-terminal, because the real one
// needs a TPM driver. The pseudo-terminal disappears in the middle of an operation and is replaced
// by a new one, while the TPM keeps running.
func TestResourceManagerRestartUnderLoad(t *testing.T) {
	_, direct := machine(t)
	cfg := Config{Device: filepath.Join(t.TempDir(), "tpmrm0"), File: direct.File}
	var stopping atomic.Bool
	var manager sync.WaitGroup
	on := func() {
		master, device, err := pty.Open()
		must(t, err)
		t.Cleanup(func() { device.Close() })
		_, err = term.MakeRaw(int(device.Fd()))
		must(t, err)
		must(t, os.Symlink(device.Name(), cfg.Device))
		stopping.Store(false)
		manager.Go(func() {
			defer master.Close()
			defer os.Remove(cfg.Device)
			relay(master, direct, func(command []byte, send func() []byte) []byte {
				if response := send(); !stopping.Load() || codeOf(command) != tpm2.TPMCCStartAuthSession {
					return response
				}
				return nil // break the connection, which leaves a session loaded in the TPM
			})
		})
	}
	on()
	s := open(t, cfg)
	restarts(t, s, func() {
		stopping.Store(true)
		signZeros(s)
		manager.Wait()
	}, on)
}

func TestLockout(t *testing.T) {
	chip, cfg := machine(t)
	template := tpm2.ECCSRKTemplate // another program's storage key
	template.ObjectAttributes.NoDA = false
	key := execute(t, cfg, tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(template)})
	outside(t, cfg, func(c *conn) error {
		return c.evict(owner(nil), object{key.ObjectHandle, key.Name.Buffer}, storageHandle)
	})
	s := open(t, cfg)
	intact := remember(t, s)
	for range 3 { // each power loss after a use of the storage key counts as a wrong password
		scratch, err := OpenScratch(cfg)
		must(t, err)
		must(t, scratch.Remove())
		chip.PowerOff()
		must(t, chip.PowerOn())
	}
	_, err := OpenScratch(cfg)
	says(t, err, ErrLockout, "--clear-lockout")
	must(t, s.Close())
	s = open(t, cfg)
	must(t, intact(s))
	must(t, s.CreateKey(t.Context(), "in-lockout"))
	holds(t, cfg, 3)
}

func TestCleared(t *testing.T) {
	_, cfg := machine(t)
	s := open(t, cfg)
	intact := remember(t, s)
	execute(t, cfg, tpm2.Clear{AuthHandle: tpm2.AuthHandle{Handle: tpm2.TPMRHLockout, Auth: tpm2.PasswordAuth(nil)}})
	says(t, intact(s), ErrOtherTPM, "join it again")
	says(t, s.Healthy(t.Context()), ErrOtherTPM, "join it again")
	must(t, s.Close())
	says(t, tryOpen(cfg), ErrOtherTPM, "join it again")
	must(t, Remove(cfg))
	must(t, tryOpen(cfg))
}

func TestAnotherNodesTPM(t *testing.T) {
	_, cfg := machine(t)
	_, theirs := machine(t)
	s, other := open(t, cfg), open(t, theirs)
	intact, otherIntact := remember(t, s), remember(t, other)
	must(t, s.Close())
	says(t, tryOpen(Config{Device: theirs.Device, File: cfg.File}), ErrOtherTPM, "start the node on its own TPM")
	must(t, intact(open(t, cfg)))

	// Edit the state file to point at the TPM handles of the other node's keys. The seal must still
	// neither use nor remove those keys.
	file, err := readState(cfg.File)
	must(t, err)
	file.Identity.Handle, file.Wrapping.Handle, file.Index = other.state.Identity.Handle, other.state.Wrapping.Handle,
		other.state.Index
	moved := Config{Device: theirs.Device, File: cfg.File + ".moved"}
	must(t, file.write(moved.File))
	says(t, tryOpen(moved), ErrOtherTPM, "start the node on its own TPM")
	must(t, Remove(moved))
	must(t, otherIntact(other))
	holds(t, theirs, 3)
}

func TestRecordOfAnotherTPM(t *testing.T) {
	_, cfg := machine(t)
	_, theirs := machine(t)
	s, other := open(t, cfg), open(t, theirs)
	intact := remember(t, s)
	other.salts = s.salts // now only the TPM's wrapping key differs between the seals
	says(t, intact(other), seal.ErrAuth, "put this node's own data back")
	must(t, intact(s))
}

func TestOldStateFile(t *testing.T) {
	_, cfg := machine(t)
	s := open(t, cfg)
	intact := remember(t, s)
	must(t, s.CreateKey(t.Context(), "destroyed"))
	old, err := os.ReadFile(cfg.File)
	must(t, err)
	must(t, s.DestroyKey(t.Context(), "destroyed"))
	must(t, s.Close())
	must(t, os.Rename(cfg.File, cfg.File+".newest"))
	must(t, os.WriteFile(cfg.File, old, 0o600))
	says(t, tryOpen(cfg), ErrOldFile, "put the newest one back")
	must(t, os.WriteFile(cfg.File, old[:len(old)/2], 0o600))
	says(t, tryOpen(cfg), ErrFile, "put the right file")
	must(t, os.Rename(cfg.File+".newest", cfg.File))
	must(t, intact(open(t, cfg)))
}

// The test simulates a crash at each step of the setup by breaking the connection to the TPM. Like
// a crashed process, a seal without a connection can't clean up.
func TestCrashAtEachStepOfSetUp(t *testing.T) {
	_, direct := machine(t)
	cfg, set := tapped(t, direct)
	for step, done := 0, false; !done; step++ {
		set(cutAt(step, true))
		if done = tryOpen(cfg) == nil; done && step < 40 {
			t.Fatalf("set-up succeeded with only %d steps", step)
		}
		must(t, tryOpen(direct))
		holds(t, direct, 3)
		set(cutAt(step%32, true)) // also interrupt Remove at each of its steps
		if Remove(cfg) != nil {
			must(t, Remove(direct))
		}
		holds(t, direct, 0)
		execute(t, direct, tpm2.Clear{
			AuthHandle: tpm2.AuthHandle{Handle: tpm2.TPMRHLockout, Auth: tpm2.PasswordAuth(nil)},
		})
	}
}

func TestCrashAtEachStepOfAChange(t *testing.T) {
	_, cfg := machine(t)
	cfg, set := tapped(t, cfg)
	s := open(t, cfg)
	intact := remember(t, s)
	const steps = 6 // before and after each of three commands
	for step := range steps {
		h := seal.Handle(fmt.Sprint("key-", step))
		set(cutAt(step, false))
		must(t, s.CreateKey(t.Context(), h)) // must not return ErrKeyExists, even if only the response was lost
		set(cutAt(step, true))
		says(t, s.DestroyKey(t.Context(), h), seal.ErrDevice, "")
		must(t, s.Close())
		set(plain)
		s = open(t, cfg)
		must(t, intact(s))
		if _, err := s.Wrap(t.Context(), h, nil, nil); errors.Is(err, seal.ErrNoKey) != (step == steps-1) {
			t.Errorf("step %d: %v; only the write to the TPM destroys the key", step, err)
		}
	}
}

func TestFailedSetUpLeavesNothing(t *testing.T) {
	_, cfg := machine(t)
	cfg, set := tapped(t, cfg)
	reject := func(code tpm2.TPMCC, rc tpm2.TPMRC) error {
		set(func(command []byte, send func() []byte) []byte {
			if codeOf(command) == code {
				return []byte{0x80, 1, 0, 0, 0, 10, 0, 0, byte(rc >> 8), byte(rc)}
			}
			return send()
		})
		defer holds(t, cfg, 0)
		return tryOpen(cfg)
	}
	says(t, reject(tpm2.TPMCCNVDefineSpace, tpm2.TPMRCNVSpace), ErrFull, "tpm2_evictcontrol")
	err := reject(tpm2.TPMCCHMAC, tpm2.TPMRCCommandCode)
	if e, ok := errors.AsType[*seal.UnsupportedError](err); !ok || e.Lacks != "TPM2_HMAC" {
		t.Errorf("got %v, want the command that the TPM lacks", err)
	}
}

func TestSignaturesDoNotStarveOtherCalls(t *testing.T) {
	_, cfg := machine(t)
	cfg, set := tapped(t, cfg)
	s := open(t, cfg)
	must(t, s.CreateKey(t.Context(), "a"))
	const callers = 200
	signed := make(chan struct{}, callers)
	set(func(command []byte, send func() []byte) []byte {
		if codeOf(command) == tpm2.TPMCCSign {
			time.Sleep(20 * time.Millisecond) // simulate a slow TPM
			signed <- struct{}{}
		}
		return send()
	})
	var all sync.WaitGroup
	for range callers {
		all.Go(func() { signZeros(s) })
	}
	<-signed
	_, err := s.Wrap(t.Context(), "a", nil, nil)
	must(t, errors.Join(err, s.Healthy(t.Context())))
	if n := len(signed); n > callers/4 {
		t.Errorf("a wrap and a health check waited for %d signatures", n)
	}
	must(t, s.Close())
	all.Wait()
}

func TestBusyIsNotDead(t *testing.T) {
	_, cfg := machine(t)
	cfg, set := tapped(t, cfg)
	s := open(t, cfg)
	healthy := func(within time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), within)
		defer cancel()
		return s.Healthy(ctx)
	}
	hanging, release := context.WithCancel(t.Context())
	defer release()
	set(func(_ []byte, send func() []byte) []byte {
		<-hanging.Done()
		return send()
	})
	says(t, healthy(unresponsiveAfter/10), seal.ErrBusy, "try again")
	says(t, healthy(unresponsiveAfter*3/2), seal.ErrDevice, "check that it is connected")
	release()
	must(t, healthy(time.Minute))
}
