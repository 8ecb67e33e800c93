package tpm

import (
	"crypto"
	"crypto/ecdsa"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpmutil"
)

// A tap intercepts the commands between a seal and a real TPM. It returns the response to a
// command, or nil to break the connection.
type tap func(command []byte, send func() []byte) []byte

func plain(_ []byte, send func() []byte) []byte { return send() }

func codeOf(command []byte) tpm2.TPMCC { return tpm2.TPMCC(binary.BigEndian.Uint32(command[6:])) }

// relay passes commands from a client to the TPM of cfg until either side fails.
func relay(client io.ReadWriter, cfg Config, through tap) {
	chip, err := dial(cfg.withDefaults())
	if err != nil {
		return
	}
	defer chip.Close()
	for buffer := make([]byte, 4096); ; {
		n, err := client.Read(buffer)
		if err != nil {
			return
		}
		response := through(buffer[:n], func() []byte {
			response, _ := tpmutil.RunCommandRaw(chip, buffer[:n])
			return response
		})
		if response == nil {
			return
		}
		client.Write(response)
	}
}

// tapped puts a proxy in front of the TPM. It returns a copy of cfg that connects through the
// proxy, and a function that sets the proxy's command interceptor (a tap).
func tapped(t *testing.T, cfg Config) (Config, func(tap)) {
	dir, err := os.MkdirTemp("/tmp", "tap") // keeps the path short enough for a Unix socket
	must(t, err)
	l, err := net.Listen("unix", filepath.Join(dir, "socket"))
	must(t, err)
	t.Cleanup(func() { must(t, errors.Join(l.Close(), os.Remove(dir))) })
	var current atomic.Value
	current.Store(tap(plain))
	go func(cfg Config) {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			relay(c, cfg, func(command []byte, send func() []byte) []byte {
				return current.Load().(tap)(command, send)
			})
			c.Close()
		}
	}(cfg)
	cfg.Device = l.Addr().String()
	return cfg, func(next tap) { current.Store(next) }
}

// cutAt returns a tap that breaks the TPM connection at the given step. Each command has two steps:
// the even step is before the command is sent, and the odd step is before its response arrives. If
// `lasting` is true, all later steps fail too.
func cutAt(step int, lasting bool) tap {
	now := -1
	cut := func() bool { now++; return now == step || lasting && now > step }
	return func(_ []byte, send func() []byte) []byte {
		if cut() {
			return nil
		}
		if response := send(); !cut() {
			return response
		}
		return nil
	}
}

// outside runs f on a separate connection to the TPM, as another program would.
func outside(t *testing.T, cfg Config, f func(*conn) error) {
	t.Helper()
	must(t, (&Seal{cfg: cfg.withDefaults()}).withConn(f))
}

func execute[R any](t *testing.T, cfg Config, command tpm2.Command[R, *R]) (r *R) {
	t.Helper()
	outside(t, cfg, func(c *conn) (err error) {
		r, err = command.Execute(c)
		return err
	})
	return r
}

// holds checks that the total number of keys, sessions and NV indexes in the TPM is n, excluding
// the storage key. Each seal uses three of these objects.
func holds(t *testing.T, cfg Config, n int) {
	t.Helper()
	var all []tpm2.TPMHandle
	for _, kind := range []tpm2.TPMHT{
		tpm2.TPMHTPersistent, tpm2.TPMHTNVIndex, tpm2.TPMHTTransient, tpm2.TPMHTHMACSession,
	} {
		outside(t, cfg, func(c *conn) error {
			handles, err := c.handles(kind)
			all = append(all, handles...)
			return err
		})
	}
	if all = slices.DeleteFunc(all, func(h tpm2.TPMHandle) bool { return h == storageHandle }); len(all) != n {
		t.Fatalf("the TPM holds %x, want %d handles", all, n)
	}
}

func says(t *testing.T, err, target error, advice string) {
	t.Helper()
	if !errors.Is(err, target) || !strings.Contains(err.Error(), advice) {
		t.Fatalf("got error %v, want %q with the advice %q", err, target, advice)
	}
}

func tryOpen(cfg Config) error {
	s, err := Open(cfg)
	if err != nil {
		return err
	}
	return s.Close()
}

// remember encrypts test data with the seal `first`. The returned function checks that another seal
// can decrypt that data, and has the same identity key as `first`.
func remember(t *testing.T, first *Seal) (intact func(*Seal) error) {
	t.Helper()
	must(t, first.CreateKey(t.Context(), "kept"))
	record, err := first.Wrap(t.Context(), "kept", []byte("share"), nil)
	must(t, err)
	return func(s *Seal) error {
		got, err := s.Unwrap(t.Context(), "kept", record, nil)
		if err != nil {
			return err
		}
		signature, err := signZeros(s)
		if err == nil && (string(got) != "share" || !ecdsa.VerifyASN1(first.public, make([]byte, 32), signature)) {
			return errors.New("wrong plaintext or signature")
		}
		return err
	}
}

func signZeros(s *Seal) ([]byte, error) {
	return s.Identity().Sign(nil, make([]byte, 32), crypto.SHA256)
}
