package fsm

import "time"

// Secret is the head of a path. Each version is stored under a name of its own (Store.Versions), so
// that writing costs the same however many there are.
type Secret struct {
	Vault, Path string
	Current     uint32 // number of the current version; 0: none
	Previous    uint32 // the version that was current before; 0: none
	Oldest      uint32 // number of the oldest version that is kept
	Next        uint32 // number of the next version; 1 for a path that never had one
	Pending     uint32 // a rotation's new version before it is promoted; 0: none
	Rotating    bool   // an attempt of a rotation is under way, also while the old value is still valid
	Changed     uint64
}

func (o *Secret) changed() uint64 { return o.Changed }

// Ref names one version of a secret. Version 0 is the current one.
type Ref struct {
	Vault, Path string
	Version     uint32
}

// Stage says what a version is at present.
type Stage uint8

// Stages of a version.
const (
	StagePending   Stage = 1 // a rotation made it and has not promoted it yet
	StageCurrent   Stage = 2
	StagePrevious  Stage = 3
	StageOld       Stage = 4
	StageDestroyed Stage = 5
)

// Version describes one version of a secret, without its value.
type Version struct {
	Number  uint32
	Stage   Stage
	Created int64
	By      string
	Deleted int64  // cluster time at which it was deleted, which can be taken back; 0: not deleted
	Size    uint32 // bytes of ciphertext
}

// storedVersion is a Version as it is stored. The stage is not stored: it follows from the head of
// the path.
type storedVersion struct {
	Number    uint32
	Created   int64
	By        string
	Deleted   int64
	Destroyed bool
	Size      uint32

	Fingerprint []byte // of the request, if a SecretPutOnce stored the version
}

func (v *storedVersion) describe(head *Secret) Version {
	stage := StageOld
	switch {
	case v.Destroyed:
		stage = StageDestroyed
	case v.Number == head.Pending:
		stage = StagePending
	case v.Number == head.Current:
		stage = StageCurrent
	case v.Number == head.Previous:
		stage = StagePrevious
	}
	return Version{Number: v.Number, Stage: stage, Created: v.Created, By: v.By, Deleted: v.Deleted, Size: v.Size}
}

// EncryptedValue is the ciphertext of one version, with its data key wrapped by the vault's key of
// a generation.
type EncryptedValue struct {
	Format     uint8
	Generation uint32
	WrappedKey []byte
	Ciphertext []byte
}

// VersionData is one released version.
type VersionData struct {
	Ref     Ref // with the number of the version
	Created int64
	Data    EncryptedValue
}

// ReadVersions releases the ciphertexts of versions. Result.Value is []VersionData in the order of
// Refs.
type ReadVersions struct{ Refs []Ref }

// SecretPut appends a version. Version must be the path's next number, otherwise the result is
// CodeSuperseded. With CAS >= 0 the current version must have that number (0: there must be none),
// otherwise the result is CodeConflict.
type SecretPut struct {
	Vault, Path string
	Version     uint32
	CAS         int64
	Data        EncryptedValue
}

// SecretPutOnce is a SecretPut with CAS whose retries have new request ids. If version CAS+1 is
// readable, younger than PutOnceWindow, and from a command with the same principal and fingerprint,
// the result is that version, as a duplicate.
type SecretPutOnce SecretPut

// PutOnceWindow is how long a SecretPutOnce is recognized.
const PutOnceWindow = 5 * time.Minute

// SecretPurge removes a path with its metadata and versions, so their numbers begin at 1 again. The
// result is CodeConflict while a rotation, a lease role or a live consumer relies on these numbers.
type SecretPurge struct{ Vault, Path string }

// SecretDelete soft-deletes versions, which SecretRestore undoes. Without Versions, it deletes the
// current one.
type SecretDelete struct {
	Vault, Path string
	Versions    []uint32
}

// SecretRestore undoes a SecretDelete.
type SecretRestore SecretDelete

// SecretDestroy removes the values of versions permanently.
type SecretDestroy SecretDelete

// ObjSecret returns the key "secret/VAULT/PATH" of a path of a vault.
func ObjSecret(vault, path string) string { return "secret/" + vault + "/" + path }

const (
	prefixVersion = "version/" // what is known of a version
	prefixData    = "data/"    // its ciphertext
)

func versionPrefix(vault, path string) string {
	return prefixVersion + vault + "/" + path + "\x00"
}

func objVersion(vault, path string, number uint32) string {
	return versionPrefix(vault, path) + string(be32(number))
}

func objData(vault, path string, number uint32) string {
	return prefixData + vault + "/" + path + "\x00" + string(be32(number))
}

// Secret returns the head of a path.
func (s *Store) Secret(vault, path string) (Secret, bool) {
	return read[Secret](s, ObjSecret(vault, path))
}

// Secrets lists at most limit paths of a vault that begin with prefix and sort after the path named
// by after.
func (s *Store) Secrets(vault, prefix, after string, limit int) []Secret {
	var out []Secret
	root := ObjSecret(vault, "")
	from := ""
	if after != "" {
		from = root + after + "\x00"
	}
	for _, o := range s.scan(root+prefix, from) {
		if len(out) == limit {
			break
		}
		out = append(out, *o.(*Secret))
	}
	return out
}

// Versions describes the versions of a path, oldest first.
func (s *Store) Versions(vault, path string) []Version {
	head, ok := read[Secret](s, ObjSecret(vault, path))
	if !ok {
		return nil
	}
	var out []Version
	for _, v := range list[storedVersion](s, versionPrefix(vault, path)) {
		out = append(out, v.describe(&head))
	}
	return out
}

// VersionData returns the ciphertext of a version without a record in the log. It is for encrypting
// again and for tests. A value must never be released this way: releases go through ReadVersions.
func (s *Store) VersionData(vault, path string, number uint32) (VersionData, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	v := find[storedVersion](s, objVersion(vault, path, number))
	data := find[EncryptedValue](s, objData(vault, path, number))
	if v == nil || data == nil {
		return VersionData{}, false
	}
	return VersionData{Ref: Ref{vault, path, number}, Created: v.Created, Data: *data}, true
}
