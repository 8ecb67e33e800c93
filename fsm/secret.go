package fsm

import (
	"bytes"
	"cmp"
	"iter"
	"math"
	"strings"
	"time"
)

// Secret holds the version numbers of a secret path. The code also calls this object the path's
// "head". Each version is a separate object (Store.Versions), so the cost of a write does not
// depend on the number of versions.
type Secret struct {
	Vault, Path string
	Current     uint32 // number of the current version, or 0 if there is none
	Previous    uint32 // number of the previously current version, or 0 if there is none
	Oldest      uint32 // number of the oldest version that is kept
	Next        uint32 // number that the next version will get, starting at 1
	Pending     uint32 // version that a rotation has created but not yet made current, or 0
	Rotating    bool   // a rotation is in progress, including its grace period
	Changed     uint64
}

func (o *Secret) changed() uint64 { return o.Changed }

// Ref identifies one version of a secret. A Version of 0 means the current version.
type Ref struct {
	Vault, Path string
	Version     uint32
}

// Stage is the lifecycle status of a secret version.
type Stage uint8

// Stages of a version.
const (
	StagePending   Stage = 1 // created by a rotation, and not yet made current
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
	Deleted int64  // cluster time of the soft deletion, or 0 if the version is not deleted
	Size    uint32 // bytes of ciphertext
}

// storedVersion is the stored form of a Version. It omits the Stage field, which is derived from
// the version numbers in the Secret object.
type storedVersion struct {
	Number    uint32
	Created   int64
	By        string
	Deleted   int64
	Destroyed bool
	Size      uint32

	Fingerprint []byte // fingerprint of the request that wrote the version; set only by SecretPutOnce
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

// EncryptedValue is the ciphertext of one secret version. The value is encrypted under its own data
// key. WrappedKey holds that data key, encrypted under the given generation of the vault's key.
type EncryptedValue struct {
	Format     uint8
	Generation uint32
	WrappedKey []byte
	Ciphertext []byte
}

// VersionData is the ciphertext of one secret version, as returned by a read.
type VersionData struct {
	Ref     Ref // reference with the resolved version number
	Created int64
	Data    EncryptedValue
}

// ReadVersions reads the ciphertexts of 1 to MaxRefs secret versions. If any version is
// unavailable, none is returned. The command must have one Audit per reference. Result.Value is a
// []VersionData in the order of Refs.
type ReadVersions struct{ Refs []Ref }

// SecretPut adds a version to a secret. The Version field must be the secret's next version number,
// or the result is CodeSuperseded.
//
// The CAS (check-and-set) field must be the current version number, or 0 if the secret has no
// current version. If CAS does not match, the result is CodeConflict. A negative CAS disables this
// check.
type SecretPut struct {
	Vault, Path string
	Version     uint32
	CAS         int64
	Data        EncryptedValue
	Dates       DateChange
	// KeepsRotated, if not 0, is the version that the rotation in progress has made current. The
	// proposer has checked that the new version keeps every field that this rotation changed, so the
	// rotation need not block the write.
	KeepsRotated uint32
}

// SecretPutOnce is a check-and-set SecretPut for clients that use a new request ID for each retry.
// To detect a retry, it examines secret version CAS+1. It returns that version as a duplicate
// result if the version:
//   - is readable,
//   - is younger than PutOnceWindow, and
//   - was written by the same principal with the same request fingerprint.
type SecretPutOnce SecretPut

// PutOnceWindow is how long retries of a SecretPutOnce are recognized as duplicates.
const PutOnceWindow = 5 * time.Minute

// SecretPurge removes a secret with all its metadata and versions. If the secret is created again,
// its version numbers restart at 1. The result is CodeConflict if a rotation, a lease role or a
// live consumer still relies on the secret's version numbers.
type SecretPurge struct{ Vault, Path string }

// SecretDelete soft-deletes versions of a secret. SecretRestore undoes the deletion. If the
// Versions field is empty, the current version is deleted.
type SecretDelete struct {
	Vault, Path string
	Versions    []uint32
}

// SecretRestore undoes a SecretDelete.
type SecretRestore SecretDelete

// SecretDestroy removes the values of versions permanently.
type SecretDestroy SecretDelete

// ObjSecret returns the database key of a secret, "secret/VAULT/PATH".
func ObjSecret(vault, path string) string { return "secret/" + vault + "/" + path }

const (
	prefixVersion = "version/" // metadata of a version
	prefixData    = "data/"    // ciphertext of a version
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

// Secret returns the version numbers of a secret, and whether the secret exists.
func (s *Store) Secret(vault, path string) (Secret, bool) {
	return read[Secret](s, ObjSecret(vault, path))
}

// Secrets lists up to `limit` secrets in a vault whose paths have the given prefix. The list starts
// with the first path greater than `after`.
func (s *Store) Secrets(vault, prefix, after string, limit int) []*Secret {
	var out []*Secret
	root := ObjSecret(vault, "")
	from := ""
	if after != "" {
		from = root + after + "\x00"
	}
	for _, o := range s.scan(root+prefix, from) {
		if len(out) == limit {
			break
		}
		out = append(out, o.(*Secret))
	}
	return out
}

// Version returns the metadata of one version of a secret, even if it is deleted or destroyed. It
// returns false if the secret or the version does not exist.
func (s *Store) Version(ref Ref) (Version, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	head := valueOf[Secret](s, ObjSecret(ref.Vault, ref.Path))
	v := find[storedVersion](s, objVersion(ref.Vault, ref.Path, cmp.Or(ref.Version, head.Current)))
	if v == nil {
		return Version{}, false
	}
	return v.describe(&head), true
}

// Versions returns the metadata of all versions of a secret, oldest first. It reads up to
// MaxVersions objects from the database, so use Version if you need only one.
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

// VersionData returns the ciphertext of a version without auditing the read. Use it only for
// re-encryption and in tests. Values for clients must be read with the ReadVersions command, which
// is audited.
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

// apply returns the ciphertexts of all referenced versions, or none if any is unavailable. Each
// reference gets its own audit record, which includes the version number.
func (b *ReadVersions) apply(t *tx) outcome {
	n := len(b.Refs)
	if n == 0 || n > MaxRefs || len(t.cmd.Audits) != n {
		return reject(CodeInvalid)
	}
	out := t.release(b.Refs, make([]Code, n), t.resolve)
	if out.Code == CodeOK && isUse(t.cmd.Audits[0].Action) {
		t.markUsed(b.Refs...)
	}
	return out
}

// The release method reads the referenced secret versions for the caller, all or nothing. It stores
// the result code of each read in codes[:len(refs)]. Any further elements of `codes` hold the
// results of the caller's own checks. The values are returned only if every element of `codes` is
// CodeOK.
func (t *tx) release(refs []Ref, codes []Code, resolve func(Ref) (VersionData, Code)) outcome {
	out := done()
	out.versions = make([]uint32, len(refs))
	values := make([]VersionData, len(refs))
	for i := range refs {
		values[i], codes[i] = resolve(refs[i])
		out.versions[i] = values[i].Ref.Version
	}
	for _, code := range codes {
		if code != CodeOK {
			out.Code = code
			break
		}
	}
	if out.Code == CodeOK {
		out.Value = values
		return out
	}
	out.withheld = make([]bool, len(codes))
	for i, code := range codes {
		out.withheld[i] = code == CodeOK
	}
	return out
}

// resolve returns the version that a reference names. The result contains the version number even
// if the version is unreadable.
func (t *tx) resolve(ref Ref) (VersionData, Code) {
	v := VersionData{Ref: ref}
	head := find[Secret](t, ObjSecret(ref.Vault, ref.Path))
	if head == nil {
		return v, CodeNotFound
	}
	if ref.Version == 0 {
		v.Ref.Version = head.Current
	}
	if head.Pending != 0 && v.Ref.Version == head.Pending {
		return v, CodeNotFound // a pending version can be read only by the rotation that created it
	}
	return t.version(v.Ref)
}

// version returns the secret version with exactly the number ref.Version.
func (t *tx) version(ref Ref) (VersionData, Code) { return t.readVersion(ref, false) }

func (t *tx) readVersion(ref Ref, withDeleted bool) (VersionData, Code) {
	v := VersionData{Ref: ref}
	version := find[storedVersion](t, objVersion(ref.Vault, ref.Path, v.Ref.Version))
	switch {
	case version == nil:
		return v, CodeNotFound
	case version.Destroyed:
		return v, CodeDestroyed
	case version.Deleted != 0 && !withDeleted:
		return v, CodeDeleted
	}
	data := find[EncryptedValue](t, objData(ref.Vault, ref.Path, v.Ref.Version))
	if data == nil {
		return v, CodeDestroyed
	}
	v.Created, v.Data = version.Created, *data
	return v, CodeOK
}

// apply adds a version to a secret. The ciphertext is bound to a specific version number and key
// generation. If either is outdated by now, the command is rejected, and the proposing node must
// encrypt the value again.
func (b *SecretPut) apply(t *tx) outcome {
	if !isSegment(b.Vault) || !isPath(b.Path) || len(b.Data.Ciphertext) == 0 || len(b.Data.WrappedKey) == 0 {
		return reject(CodeInvalid)
	}
	vault := find[Vault](t, ObjVault(b.Vault))
	if vault == nil {
		return reject(CodeNotFound)
	}
	name := ObjSecret(b.Vault, b.Path)
	head := Secret{Vault: b.Vault, Path: b.Path, Oldest: 1, Next: 1}
	if have := find[Secret](t, name); have != nil {
		head = *have
	}
	out := wroteVersion(b.Version)
	if head.Rotating && !t.admitDuringRotation(&head, b) {
		if out.note = t.endStuckAttempt(b.Vault, b.Path, b.Version); out.note == "" {
			// Reject the write, because a rotation of the secret is in progress and is not stuck.
			// The write would replace the value that the rotation has set on the target server.
			return outcome{Result: Result{Code: CodeRotating, Version: head.Current}}
		}
		head = *find[Secret](t, name)
	}
	if b.CAS >= 0 && uint64(b.CAS) != uint64(head.Current) {
		return outcome{Result: Result{Code: CodeConflict, Version: head.Current}}
	}
	if b.Version != head.Next {
		return superseded(name)
	}
	head.Previous, head.Current = head.Current, b.Version
	if out := t.appendVersion(&head, b.Version, &b.Data, b.Dates); out.Code != CodeOK {
		return out
	}
	head.Changed = t.index
	t.putSecret(&head)
	t.emit(Event{Kind: EventPut, Vault: b.Vault, Path: b.Path, Version: b.Version})
	return out
}

func (b *SecretPutOnce) apply(t *tx) outcome {
	if b.CAS < 0 || b.CAS > math.MaxUint32 || len(t.cmd.Fingerprint) == 0 {
		return reject(CodeInvalid)
	}
	own := find[storedVersion](t, objVersion(b.Vault, b.Path, uint32(b.CAS)+1))
	if own != nil && own.By == t.cmd.Principal && bytes.Equal(own.Fingerprint, t.cmd.Fingerprint) &&
		own.Deleted == 0 && !own.Destroyed && t.time < own.Created+millis(PutOnceWindow) {
		out := wroteVersion(own.Number)
		out.Duplicate = true
		return out
	}
	out := (*SecretPut)(b).apply(t)
	if out.Code == CodeOK {
		name := objVersion(b.Vault, b.Path, b.Version)
		stored := *find[storedVersion](t, name)
		stored.Fingerprint = bytes.Clone(t.cmd.Fingerprint)
		t.put(name, &stored)
	}
	return out
}

// appendVersion stores a new version of a secret, and deletes the oldest version if there are too
// many. The caller must check that `number` equals head.Next, and must store `head` afterward.
func (t *tx) appendVersion(head *Secret, number uint32, data *EncryptedValue, dates DateChange) outcome {
	purpose := vaultPurpose(head.Vault)
	keyName := objKeyGen(purpose, data.Generation)
	key := find[WrappedKey](t, keyName)
	vault := find[Vault](t, ObjVault(head.Vault))
	if vault == nil || data.Generation != vault.Generation || key == nil {
		return superseded(ObjKey(purpose))
	}
	if key.Wraps >= MaxWraps {
		return reject(CodeKeyExhausted)
	}
	if head.Next == math.MaxUint32 {
		return reject(CodeLimit)
	}
	used := *key
	used.Wraps++
	used.Live++
	t.put(keyName, &used)
	head.Next++
	name := objVersion(head.Vault, head.Path, number)
	// The number is unused, so quotas and ages need not search the database for the version.
	t.absent = append(t.absent, name, objDates(head.Vault, head.Path, number))
	t.put(name, &storedVersion{
		Number: number, Created: t.time, By: strings.Clone(t.cmd.Principal), Size: uint32(len(data.Ciphertext)),
	})
	t.put(objData(head.Vault, head.Path, number), data)
	t.putDates(Ref{head.Vault, head.Path, number}, dates) // first, because their source may be the oldest version
	if head.Next-head.Oldest > MaxVersions {
		t.del(objVersion(head.Vault, head.Path, head.Oldest))
		t.dropData(head.Vault, head.Path, head.Oldest)
		head.Oldest++
	}
	return done()
}

// dropData removes the ciphertext, the data key and the field dates of a version.
func (t *tx) dropData(vault, path string, number uint32) {
	name := objData(vault, path, number)
	if data := find[EncryptedValue](t, name); data != nil {
		t.updateKeyCounts(vaultPurpose(vault), data.Generation, func(k *WrappedKey) { k.Live -= min(k.Live, 1) })
		t.del(name)
	}
	if name := objDates(vault, path, number); t.load(name, false) != nil {
		t.del(name)
	}
}

func (b *SecretDelete) apply(t *tx) outcome { return t.changeVersions(*b, EventDeleted) }

func (b *SecretRestore) apply(t *tx) outcome {
	return t.changeVersions(SecretDelete(*b), EventUndeleted)
}

func (b *SecretDestroy) apply(t *tx) outcome {
	return t.changeVersions(SecretDelete(*b), EventDestroyed)
}

func (b *SecretPurge) apply(t *tx) outcome {
	name := ObjSecret(b.Vault, b.Path)
	head := find[Secret](t, name)
	metadata := objMetadata(b.Vault, b.Path)
	if head == nil {
		if t.lookup(metadata) == nil {
			return reject(CodeNotFound)
		}
		t.del(metadata)
		return done()
	}
	if t.lookup(ObjRotation(b.Vault, b.Path)) != nil || usesAdmin(t.scan(prefixLeaseTerms), b.Vault, b.Path) {
		return reject(CodeConflict)
	}
	for _, c := range t.consumersOf(b.Vault, b.Path) {
		if c.expires() > t.time {
			return reject(CodeConflict)
		}
		// The consumer's heartbeat has timed out, but its process may still be using other secrets.
		// Record it as a recipient of those secrets before deleting it.
		t.keepAsRecipient(c)
		t.dropConsumer(c) // if the consumer comes back, it must register again
	}
	for number := head.Oldest; number < head.Next; number++ {
		t.del(objVersion(b.Vault, b.Path, number))
		t.dropData(b.Vault, b.Path, number)
		t.emit(Event{Kind: EventDestroyed, Vault: b.Vault, Path: b.Path, Version: number})
	}
	t.del(objAge(b.Vault, b.Path))
	t.del(objRecipients(b.Vault, b.Path))
	t.del(objExposure(b.Vault, b.Path))
	t.del(metadata)
	t.del(name)
	return done()
}

// IsLeaseAdminSecret reports whether any stored revision of a lease role uses the secret as its
// database admin credentials.
func (s *Store) IsLeaseAdminSecret(vault, path string) bool {
	return usesAdmin(s.scan(prefixLeaseTerms, ""), vault, path)
}

func usesAdmin(terms iter.Seq2[string, object], vault, path string) bool {
	for _, o := range terms {
		if role := &o.(*leaseTerms).Role; role.Vault == vault && role.AdminPath == path {
			return true
		}
	}
	return false
}

// changeVersions deletes, restores or destroys versions, depending on the event kind.
func (t *tx) changeVersions(b SecretDelete, event EventKind) outcome {
	name := ObjSecret(b.Vault, b.Path)
	have := find[Secret](t, name)
	if have == nil {
		return reject(CodeNotFound)
	}
	numbers := b.Versions
	if len(numbers) == 0 {
		numbers = []uint32{have.Current}
	}
	if len(numbers) > MaxRefs {
		return reject(CodeLimit)
	}
	seen := make(map[uint32]bool, len(numbers))
	changed := make([]*storedVersion, 0, len(numbers))
	for _, number := range numbers {
		v := find[storedVersion](t, objVersion(b.Vault, b.Path, number))
		switch {
		case v == nil:
			return reject(CodeNotFound)
		case seen[number]:
			return reject(CodeInvalid)
		case v.Destroyed && event != EventDestroyed:
			return reject(CodeDestroyed)
		case have.Rotating && event != EventUndeleted && t.rotationNeeds(have, number):
			return reject(CodeRotating)
		}
		seen[number] = true
		next := *v
		switch event {
		case EventDeleted:
			if next.Deleted == 0 {
				next.Deleted = t.time
			}
		case EventUndeleted:
			next.Deleted = 0
		case EventDestroyed:
			// Clear the request fingerprint too. It is a keyed hash that covers the secret value,
			// so anyone with the cluster's keys could use it to test guesses of the destroyed
			// value.
			next.Destroyed, next.Fingerprint = true, nil
		}
		changed = append(changed, &next)
	}
	for _, v := range changed {
		t.put(objVersion(b.Vault, b.Path, v.Number), v)
		if v.Destroyed {
			t.dropData(b.Vault, b.Path, v.Number)
		}
		t.emit(Event{Kind: event, Vault: b.Vault, Path: b.Path, Version: v.Number})
	}
	head := *have
	head.Changed = t.index
	t.putSecret(&head)
	if len(numbers) == 1 {
		return wroteVersion(numbers[0])
	}
	return done()
}

// rotationNeeds reports whether the rotation in progress may still need the given version to log in
// to the target server.
func (t *tx) rotationNeeds(head *Secret, number uint32) bool {
	a := find[Rotation](t, ObjRotation(head.Vault, head.Path)).Attempt
	return number == a.Old || number == a.Version || number == head.Current || number == head.Previous
}

func (v *verifier) checkSecrets() {
	kept := 0
	for name, o := range v.objects {
		head, ok := o.(*Secret)
		if !ok {
			continue
		}
		if name != ObjSecret(head.Vault, head.Path) || v.objects[ObjVault(head.Vault)] == nil {
			v.reportf("secret %q is misplaced", name)
		}
		// Current need not be the newest version. Newer versions can come from rotations that are
		// in progress or have failed.
		if head.Current >= head.Next || head.Previous >= max(head.Current, 1) || head.Oldest == 0 ||
			head.Next-head.Oldest > MaxVersions || head.Current != 0 && head.Oldest > head.Current ||
			head.Pending != 0 && (head.Pending != head.Next-1 || head.Pending <= head.Current || !head.Rotating) {
			v.reportf("secret %q: %+v", name, *head)
		}
		if r := find[Rotation](v, ObjRotation(head.Vault, head.Path)); head.Rotating != (r != nil && r.inProgress()) {
			v.reportf("secret %q: its in-progress flag is %t, its rotation disagrees", name, head.Rotating)
		}
		current := 0
		for n := head.Oldest; n < head.Next; n++ {
			version := find[storedVersion](v, objVersion(head.Vault, head.Path, n))
			data := find[EncryptedValue](v, objData(head.Vault, head.Path, n))
			kept++
			switch {
			case version == nil || version.Number != n:
				v.reportf("secret %q lacks version %d", name, n)
				continue
			case version.Destroyed != (data == nil):
				v.reportf("secret %q version %d: destroyed is %t, ciphertext is there: %t", name,
					n, version.Destroyed, data != nil)
			}
			if stage := version.describe(head).Stage; stage == StageCurrent ||
				stage == StageDestroyed && n == head.Current {
				current++
			}
		}
		if current != min(int(head.Current), 1) {
			v.reportf("secret %q has %d current versions", name, current)
		}
	}
	for name := range v.objects {
		if strings.HasPrefix(name, prefixVersion) {
			kept--
		}
	}
	if kept != 0 {
		v.reportf("%d versions belong to no secret", -kept)
	}
}
