package gate

import (
	"cmp"
	"crypto/subtle"
	"maps"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Draft is a decrypted version of a secret that is being edited into a new version. Opening a draft
// is not audited as a read of the secret, so a Draft never exposes its values in plaintext.
type Draft struct {
	From fsm.Ref // the version that the draft started from; its number is never 0 ("current")

	view   View
	value  map[string]secret.Bytes
	asJSON []string
}

// OpenDraft decrypts a version of a secret for editing. The gate retries the call if the secret
// changes before the command is applied. If the version can't be read, the error has the reason
// NOT_FOUND, DELETED or DESTROYED. The caller must call Wipe when done.
func (a *Attempt) OpenDraft(ref fsm.Ref) (*Draft, error) {
	a.DependOn(fsm.ObjSecret(ref.Vault, ref.Path))
	ref, err := a.findVersion(ref)
	if err != nil {
		return nil, err
	}
	data, ok := a.Store.VersionData(ref.Vault, ref.Path, ref.Version)
	if !ok {
		return nil, apierror.New(hizov1.ReasonDestroyed)
	}
	value, err := envelope.OpenValue(a.Keys, a.binding(ref.Vault, ref.Path, ref.Version), envelope.Sealed(data.Data))
	if err != nil {
		return nil, err
	}
	return &Draft{From: ref, view: a.View, value: value, asJSON: envelope.TakeJSONMarks(value)}, nil
}

// findVersion resolves ref to a specific version number, and returns the updated ref. If that
// version can't be read, the error has the reason NOT_FOUND, DELETED or DESTROYED.
func (a *Attempt) findVersion(ref fsm.Ref) (fsm.Ref, error) {
	head, ok := a.Store.Secret(ref.Vault, ref.Path)
	if !ok {
		return ref, apierror.NotFound("secret %s/%s not found: check the name, or create it with `hizo secret put`",
			ref.Vault, ref.Path)
	}
	ref.Version = cmp.Or(ref.Version, head.Current)
	switch v, ok := a.Store.Version(ref); {
	case !ok || v.Stage == fsm.StagePending:
		return ref, apierror.New(hizov1.ReasonNotFound)
	case v.Stage == fsm.StageDestroyed:
		return ref, apierror.New(hizov1.ReasonDestroyed)
	case v.Deleted != 0:
		return ref, apierror.New(hizov1.ReasonDeleted)
	}
	return ref, nil
}

// findReleased checks that every secret version that the command would return to the client is
// readable. It returns findVersion's error for the first unreadable version. The state machine
// normally performs this check, so findReleased is needed only if the command can't be committed.
func (a *Attempt) findReleased(body fsm.Body) error {
	var refs []fsm.Ref
	switch b := body.(type) {
	case *fsm.ReadVersions:
		refs = b.Refs
	case *fsm.Injection:
		refs = b.Refs
	case *fsm.Delivery:
		refs = b.Injection.Refs
	}
	for _, ref := range refs {
		if _, err := a.findVersion(ref); err != nil {
			return err
		}
	}
	return nil
}

// FieldNames returns the sorted field names of a version, or nil if it cannot be decrypted. It checks
// neither the caller's permission nor whether the version is deleted.
func (a *Attempt) FieldNames(version fsm.VersionData) []string {
	ref := version.Ref
	value, err := envelope.OpenValue(a.Keys, a.binding(ref.Vault, ref.Path, ref.Version), envelope.Sealed(version.Data))
	if err != nil {
		return nil
	}
	defer envelope.WipeValue(value)
	return envelope.FieldNames(value)
}

// IsFieldName reports whether the secret is known to have the named field, in the given version or
// possibly in another version. Log a field name only if the result is true: unknown text could be a
// secret value pasted by mistake.
func (a *Attempt) IsFieldName(ref fsm.Ref, field string) bool {
	name := fieldName{ref.Vault, ref.Path, field}
	if a.gate.fieldNames.get(name) == name { // a cache hit avoids decrypting the version again
		return true
	}
	head, _ := a.Store.Secret(ref.Vault, ref.Path)
	version := cmp.Or(ref.Version, head.Current)
	data, ok := a.Store.VersionData(ref.Vault, ref.Path, version)
	if !ok {
		return false
	}
	value, err := envelope.OpenValue(a.Keys, a.binding(ref.Vault, ref.Path, version), envelope.Sealed(data.Data))
	defer envelope.WipeValue(value)
	if _, ok = value[field]; !ok || err != nil {
		return false
	}
	a.gate.fieldNames.put(name, name)
	return true
}

// CompareFields returns which of the sorted `fields` of a new version keep their dates from the
// version `from`: those that are not in `set` and, if `compare` is true, those that `set` gives the
// same value. Set `compare` only if the caller may reveal the secret. If `from` cannot be decrypted,
// all fields are new, so that a damaged version can be replaced.
//
// The call does not depend on the secret, so concurrent writes need not wait for each other.
func (a *Attempt) CompareFields(from fsm.Ref, fields []string, set map[string][]byte, compare bool) fsm.DateChange {
	head, _ := a.Store.Secret(from.Vault, from.Path)
	version := cmp.Or(from.Version, head.Current)
	var old map[string]secret.Bytes
	if data, ok := a.Store.VersionData(from.Vault, from.Path, version); ok {
		old, _ = envelope.OpenValue(a.Keys, a.binding(from.Vault, from.Path, version), envelope.Sealed(data.Data))
		defer envelope.WipeValue(old)
	}
	return fsm.NewDateChange(version, envelope.FieldNames(old), fields, func(field string) bool {
		value, written := set[field]
		return !written || compare && subtle.ConstantTimeCompare(value, old[field].Reveal()) == 1
	})
}

// Fields returns the sorted names of the fields.
func (d *Draft) Fields() []string { return slices.Sorted(maps.Keys(d.value)) }

// Size returns the total size of the field names and values, in bytes.
func (d *Draft) Size() (n int) {
	for field, b := range d.value {
		n += len(field) + b.Len()
	}
	return n
}

// Differs reports whether a field has another value in the other draft, or is in only one of them.
// The result can confirm a guessed value, so only a caller who may reveal the secret may learn it.
func (d *Draft) Differs(other *Draft, field string) bool {
	own, inOwn := d.value[field]
	theirs, inTheirs := other.value[field]
	return inOwn != inTheirs || subtle.ConstantTimeCompare(own.Reveal(), theirs.Reveal()) != 1
}

// Set sets a field to a copy of value.
func (d *Draft) Set(field string, value []byte, isJSON bool) {
	d.Unset(field)
	d.value[field] = secret.Copy(value)
	if isJSON {
		d.asJSON = append(d.asJSON, field)
	}
}

// Unset removes a field, and reports whether it was there.
func (d *Draft) Unset(field string) bool {
	old, ok := d.value[field]
	if ok {
		old.Wipe()
		delete(d.value, field)
		d.asJSON = slices.DeleteFunc(d.asJSON, func(f string) bool { return f == field })
	}
	return ok
}

// Encrypt encrypts the draft as the given version of the same secret.
func (d *Draft) Encrypt(vault fsm.Vault, version uint32) (fsm.EncryptedValue, error) {
	marked := maps.Clone(d.value)
	for _, field := range d.asJSON {
		marked[envelope.JSONMark(field)] = secret.New(nil)
	}
	return d.view.Encrypt(vault, d.From.Path, version, marked)
}

// Wipe overwrites the values.
func (d *Draft) Wipe() { envelope.WipeValue(d.value) }
