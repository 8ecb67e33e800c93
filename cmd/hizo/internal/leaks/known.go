// Package leaks searches files, streams and git objects for known values and reports where they are,
// for `hizo scan` and `hizo run --scan`. Package scan does the matching.
//
// A Report never holds a value, and accounts for every input: it was read completely, or it is listed
// as incomplete or as excluded.
package leaks

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/mask"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// States of a value, in addition to the stages of a secret's versions.
const (
	Current   = "current"
	Old       = "old"       // the field has another value now
	Deleted   = "deleted"   // the version is soft-deleted, for example by the rotation that revoked it
	Pinned    = "pinned"    // a reference names the version, which may or may not be current
	Injected  = "injected"  // a run received it, and the cluster has not said whether it is still current
	Leased    = "leased"    // the credential of a lease
	Encrypted = "encrypted" // the plaintext of an encrypted variable
)

// Source says where a value comes from. A value has a secret and a field, a variable, or both.
type Source struct {
	Secret   string `json:"secret,omitempty"` // VAULT/PATH, or VAULT/ROLE of a lease
	Field    string `json:"field,omitempty"`
	Version  uint32 `json:"version,omitempty"` // the newest one that has the value
	Variable string `json:"variable,omitempty"`
	State    string `json:"state,omitempty"`
}

func (s Source) String() string {
	switch {
	case s.Secret == "":
		return s.Variable
	case s.Field == "":
		return cli.WithVersion(s.Secret, s.Version)
	}
	return cli.WithVersion(s.Secret+"#"+s.Field, s.Version)
}

// SourceOf returns the source of a variable that is set to the given reference or encrypted variable.
func SourceOf(variable, text string, version uint32) Source {
	if ref, err := name.ParseReference(text); err == nil {
		s := Source{Secret: ref.Resource.String(), Field: ref.Field, Version: version, Variable: variable, State: Current}
		if ref.Version != 0 {
			s.State = Pinned
		}
		return s
	}
	if ref, err := name.ParseLeaseReference(text); err == nil {
		return Source{Secret: ref.LeaseRole.String(), Field: ref.Field, Variable: variable, State: Leased}
	}
	return Source{Variable: variable, State: Encrypted}
}

// Known is the set of values to search for. The zero value is empty.
type Known struct {
	sources map[knownKey]Source
	skipped []Skipped
	missing []Gap
}

// knownKey is the same for all versions in which a field has not changed.
type knownKey struct{ name, value string }

func keyOf(s Source, value []byte) knownKey {
	s.Version = 0
	return knownKey{s.String(), string(value)}
}

// Add adds a copy of a value. Of the versions that share it, the current or else the newest is reported.
func (k *Known) Add(s Source, value []byte) {
	if k.sources == nil {
		k.sources = map[knownKey]Source{}
	}
	key := keyOf(s, value)
	if old, ok := k.sources[key]; !ok || s.State == Current || old.State != Current && s.Version > old.Version {
		k.sources[key] = s
	}
}

// Is reports whether the source has this value.
func (k *Known) Is(s Source, value []byte) bool { return k.sources[keyOf(s, value)] == s }

// Remove removes a value that is no longer a secret.
func (k *Known) Remove(s Source, value []byte) { delete(k.sources, keyOf(s, value)) }

// AddVariables adds the values of a run. It adds the parts of a composed value, since the text around
// them is not secret. State replaces the state Current.
func (k *Known) AddVariables(state string, all ...values.Value) {
	for _, v := range (&values.Set{Values: all}).WithParts() {
		if v.Brokered || len(v.Parts) > 0 {
			continue
		}
		s := SourceOf(v.Name, v.Text, v.Version)
		if s.State == Current {
			s.State = state
		}
		k.Add(s, v.Bytes.Reveal())
	}
}

// Skip records a value that cannot be searched for, such as a destroyed version.
func (k *Known) Skip(s Source, reason string) { k.skipped = append(k.skipped, Skipped{s, reason}) }

// Miss records a value that should have been searched for. It makes the scan incomplete.
func (k *Known) Miss(s Source, err error) {
	k.missing = append(k.missing, Gap{Place{Path: s.String()}, fmt.Sprintf("not revealed: %v", err)})
}

// Empty reports whether there is no value.
func (k *Known) Empty() bool { return len(k.sources) == 0 }

// setting matches NAME=VALUE if the value is a lowercase word, a local or numeric address or a media
// type, or if it is the name of a model. Values that Hizo generates have at least 16 characters.
var setting = lazyregexp.New(`^[^=]*=([a-z]{8,15}|(localhost|\d+(\.\d+){3})(:\d+)?|(application|text)/[a-z.+-]+)$|` +
	`^[^=]*(?i:model|embedding|dataset)[^=]*=\w{1,15}([./:-]\w{1,15})+$`)

// isSetting reports whether a value, such as STAGE=production from an imported .env file, would match
// by chance. It is false if the name suggests a credential.
func isSetting(name, value string) bool {
	return setting().MatchString(name+"="+value) && mask.Credentials(name, value) == nil
}

func compareSources(a, b Source) int {
	return cmp.Or(cmp.Compare(a.Secret, b.Secret), cmp.Compare(a.Field, b.Field), cmp.Compare(a.Version, b.Version),
		cmp.Compare(a.Variable, b.Variable))
}

func (k *Known) sortedKeys() []knownKey {
	return slices.SortedFunc(maps.Keys(k.sources), func(a, b knownKey) int {
		return compareSources(k.sources[a], k.sources[b])
	})
}
