// Package contexts keeps the clusters that a user has logged in to, and reads project files
// (.hizo.yaml). The Python package reads the same files, in _context.py.
//
// A context is the directory contexts/NAME in the store. It holds the files addrs, ca.pem and token.
// For a person's login, it also holds user and renewal. The file `current` names the default context.
package contexts

import (
	"bytes"
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hizo/hizo/cmd/internal/atomicfile"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// Store is the directory that holds a user's contexts.
type Store string

// UserStore returns the store of the current user. The directory might not exist yet.
func UserStore() (Store, error) {
	dir, err := os.UserConfigDir()
	if runtime.GOOS == "windows" {
		dir, err = os.UserCacheDir() // use %LocalAppData%, because roaming profiles copy %AppData% to company servers
	}
	if err != nil {
		return "", err
	}
	return Store(filepath.Join(dir, "hizo")), nil
}

// Context is a cluster that the user trusts.
type Context struct {
	Name    string
	Addrs   []string
	CA      []byte // PEM
	Current bool   // whether this is the default context
	dir     string
}

var namePattern = lazyregexp.New(`^[a-z0-9][a-z0-9._-]*$`)

func isValidName(name string) bool { return len(name) <= 100 && namePattern().MatchString(name) }

// CheckName returns an error unless name can name a context.
func CheckName(name string) error {
	if !isValidName(name) {
		return errors.New("the name of a context has up to 100 lowercase letters, digits, '.', '_' and '-'")
	}
	return nil
}

// List returns the default context first, and then the others by name. It skips contexts that
// cannot be read.
func (s Store) List() []*Context {
	if s == "" {
		return nil
	}
	current, _ := os.ReadFile(filepath.Join(string(s), "current"))
	entries, _ := os.ReadDir(filepath.Join(string(s), "contexts"))
	var all []*Context
	for _, e := range entries {
		c := s.named(e.Name())
		addrs, err := os.ReadFile(filepath.Join(c.dir, "addrs"))
		if err != nil {
			continue
		}
		if c.CA, err = os.ReadFile(filepath.Join(c.dir, "ca.pem")); err != nil {
			continue
		}
		c.Addrs, c.Current = strings.Fields(string(addrs)), c.Name == strings.TrimSpace(string(current))
		if c.Current {
			all = slices.Insert(all, 0, c)
		} else {
			all = append(all, c)
		}
	}
	return all
}

func (s Store) named(name string) *Context {
	return &Context{Name: name, dir: filepath.Join(string(s), "contexts", name)}
}

// Find returns the first context of List that matches, or nil.
func (s Store) Find(match func(*Context) bool) *Context {
	all := s.List()
	if i := slices.IndexFunc(all, match); i >= 0 {
		return all[i]
	}
	return nil
}

// Get returns the context with this name, or an error if there is none.
func (s Store) Get(name string) (*Context, error) {
	if c := s.Find(func(c *Context) bool { return c.Name == name }); c != nil {
		return c, nil
	}
	return nil, fmt.Errorf("there is no context %q: see `hizo context list`, or create it with `hizo login`", name)
}

// Save creates or replaces a context. If name is empty, it derives an unused name from the first
// address. A context whose CA changes loses its login.
func (s Store) Save(name string, addrs []string, ca []byte) (*Context, error) {
	if name == "" {
		name = s.unusedName(addrs[0])
	}
	if err := CheckName(name); err != nil {
		return nil, err
	}
	c := s.named(name)
	c.Addrs, c.CA = addrs, ca
	if old, _ := os.ReadFile(filepath.Join(c.dir, "ca.pem")); !c.HasCA(old) {
		if err := c.Delete(); err != nil {
			return nil, err
		}
	}
	if err := write(c.dir, "ca.pem", string(ca)); err != nil {
		return nil, err
	}
	return c, write(c.dir, "addrs", strings.Join(addrs, "\n")+"\n")
}

func (s Store) unusedName(addr string) string {
	host := strings.ToLower(addr[:max(strings.LastIndexByte(addr, ':'), 0)])
	if len(host) > 90 || CheckName(host) != nil {
		host = "cluster"
	}
	name := host
	for n := 2; s.Find(func(c *Context) bool { return c.Name == name }) != nil; n++ {
		name = host + "-" + strconv.Itoa(n)
	}
	return name
}

// Use makes a context the default.
func (s Store) Use(c *Context) error { return write(string(s), "current", c.Name+"\n") }

func write(dir, name, text string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, name), []byte(text))
}

// Delete removes the context, including its token.
func (c *Context) Delete() error {
	if c.Current { // otherwise, a later context with the same name would become the default
		if err := os.Remove(filepath.Join(c.dir, "..", "..", "current")); err != nil {
			return err
		}
	}
	return os.RemoveAll(c.dir)
}

// TokenFile returns the path of the context's token file.
func (c *Context) TokenFile() string { return filepath.Join(c.dir, "token") }

// HasCA reports whether ca, in PEM, holds exactly the context's certificates. A superset does not
// match, because each further certificate would let another server receive the token.
func (c *Context) HasCA(ca []byte) bool {
	der := certificates(ca)
	return len(der) > 0 && bytes.Equal(der, certificates(c.CA))
}

// HasAddr reports whether the context has at least one of the addresses.
func (c *Context) HasAddr(addrs []string) bool {
	return slices.ContainsFunc(addrs, func(a string) bool {
		return slices.ContainsFunc(c.Addrs, func(b string) bool { return strings.EqualFold(a, b) })
	})
}

// certificates returns the concatenated DER of the certificates in a PEM text.
func certificates(text []byte) (der []byte) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			der = append(der, block.Bytes...)
		}
	}
	return der
}

// Fingerprint returns the SHA-256 of the DER of the certificates in a PEM text, in hexadecimal.
func Fingerprint(ca []byte) string { return fmt.Sprintf("%x", sha256.Sum256(certificates(ca))) }

// User returns the name that SetUser stored, and whether there is one. An empty name means SSO.
func (c *Context) User() (string, bool) {
	name, err := os.ReadFile(filepath.Join(c.dir, "user"))
	return string(name), err == nil
}

// SetUser stores the user of a password login, or "" after an SSO login.
func (c *Context) SetUser(name string) error { return write(c.dir, "user", name) }

// SetRenewal records that the token expires at the given time, and that each renewal extends it by
// ttl. A ttl of 0 turns renewals off. The file holds ttl in seconds, and its modification time is
// ttl before the expiry.
func (c *Context) SetRenewal(ttl time.Duration, expires time.Time) error {
	path := filepath.Join(c.dir, "renewal")
	if ttl == 0 {
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	if err := write(c.dir, "renewal", strconv.Itoa(int(ttl/time.Second))); err != nil {
		return err
	}
	return os.Chtimes(path, time.Time{}, expires.Add(-ttl))
}

// RenewalDue returns the lifetime to ask for if the token is in the second half of its lifetime.
// Otherwise it returns 0.
func (c *Context) RenewalDue() time.Duration {
	path := filepath.Join(c.dir, "renewal")
	text, _ := os.ReadFile(path)
	seconds, _ := strconv.Atoi(string(text))
	ttl := time.Duration(seconds) * time.Second
	if st, err := os.Stat(path); err == nil && time.Since(st.ModTime()) > ttl/2 && time.Since(st.ModTime()) < ttl {
		return ttl
	}
	return 0
}
