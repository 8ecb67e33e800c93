// Package quirktest builds a PKCS#11 test module that forwards calls to SoftHSM2 and can imitate
// the quirks of other HSMs. testdata/quirks.c lists the quirks. They can be switched on and off
// while the module is in use.
package quirktest

import (
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

//go:embed testdata/quirks.c
var source string

// Module is a PKCS#11 test module that Build has compiled.
type Module struct {
	Path string
	t    testing.TB
	dir  string
}

// Build compiles a PKCS#11 proxy module. The proxy forwards calls to the real module, whose path is
// the `behind` argument.
func Build(t testing.TB, behind string) *Module {
	t.Helper()
	dir := t.TempDir()
	m := &Module{Path: filepath.Join(dir, "quirks.so"), t: t, dir: dir}
	cc := exec.Command("cc", "-shared", "-fPIC", fmt.Sprintf("-DDIR=%q", dir), fmt.Sprintf("-DBEHIND=%q", behind), "-o",
		m.Path, "-xc", "-", "-ldl")
	cc.Stdin = strings.NewReader(source)
	if out, err := cc.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return m
}

// Set enables the named quirks, in the given order, and disables all others.
func (m *Module) Set(names ...string) {
	m.t.Helper()
	on := filepath.Join(m.dir, "on")
	err := errors.Join(os.RemoveAll(on), os.Mkdir(on, 0o700))
	for _, name := range names {
		err = errors.Join(err, os.WriteFile(filepath.Join(on, name), nil, 0o600))
	}
	if err != nil {
		m.t.Fatal(err)
	}
}

// Logins returns how often C_Login was called, by any process.
func (m *Module) Logins() int {
	m.t.Helper()
	marks, err := os.ReadFile(filepath.Join(m.dir, "logins"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.t.Fatal(err)
	}
	return len(marks)
}
