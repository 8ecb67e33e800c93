package fsm

import (
	"strings"
	"unicode/utf8"

	"github.com/hizo/hizo/fsm/internal/auditlog"
	"github.com/hizo/hizo/fsm/internal/format"
)

// object is a pointer to one of the types in the `stored` table below. Objects are shared with
// readers and the cache, so copy an object before modifying it.
type object any

// indexed is implemented by objects that record the Raft index of their last change.
type indexed interface{ changed() uint64 }

// storedKind is one kind of object in the store.
type storedKind struct {
	object   object // example value of the object's type
	readable bool   // the object may be listed in Command.Reads; requires the `indexed` interface
	uncached bool   // the object is never cached, because it is looked up only once or only scanned
	// the object is cached on reads but not on writes, because it is rarely read soon after a write
	cold bool
}

// stored maps the part of a database key before the first slash to the type of object stored there.
// The comment on each line describes the rest of the key. Numbers in keys are big-endian, so that
// they sort numerically, and hashes are hex-encoded. In this package, an object's "name" is its
// database key.
//
// To store a new type, add a line here. Besides these objects, the database contains the audit log
// (internal/auditlog), the position of the last applied Raft entry, and some counters (store.go).
var stored = map[string]storedKind{
	"cluster": {object: &Cluster{}, readable: true},
	"level":   {object: &level{}},
	"voters":  {object: &voters{}, readable: true},
	// The key "clock" holds the last clock correction. Each correction first saves the previous
	// value under "clock/INDEX", where INDEX is the correction's Raft index.
	"clock":      {object: &clockMark{}},
	"recovered":  {object: &Recovery{}},
	"backup":     {object: &Backup{}},
	"member":     {object: &Member{}, readable: true}, // key suffix: ID
	"membership": {object: &Membership{}, readable: true},
	"jointoken":  {object: &JoinToken{}, readable: true},  // key suffix: HASH
	"givenup":    {object: &Abandoned{}},                  // key suffix: HASH of the node's public key
	"deal":       {object: &Deal{}},                       // key suffix: NUMBER
	"checkpoint": {object: &Checkpoint{}, uncached: true}, // key suffix: SIZE of the audit log
	"auditmarks": {object: &auditlog.Marks{}},
	"signers":    {object: &signerSet{}}, // key suffix: audit log SIZE from which these signers apply

	"user":       {object: &User{}, readable: true},        // key suffix: NAME
	"workload":   {object: &Workload{}, readable: true},    // key suffix: NAME
	"roles":      {object: &roleSet{}, readable: true},     // key suffix: PRINCIPAL
	"holder":     {object: &marker{}, uncached: true},      // key suffix: ROLE / PRINCIPAL
	"generation": {object: &revocationCount{}},             // key suffix: PRINCIPAL
	"token":      {object: &storedToken{}, readable: true}, // key suffix: HASH
	"secretid":   {object: &SecretID{}, readable: true},    // key suffix: HASH
	"enrolment":  {object: &Enrollment{}, readable: true},  // key suffix: HASH
	// key suffix: HASH of the certificate's public key
	"certificate": {object: &Certificate{}, readable: true},
	"access":      {object: &Access{}, readable: true},
	// key suffix: the database key of the credential that the Origin describes
	"origin":   {object: &Origin{}},
	"policy":   {object: &Policy{}, readable: true}, // key suffix: NAME
	"policies": {object: &changeMark{}, readable: true},

	"link":     {object: &Link{}, readable: true},     // key suffix: HASH
	"passkeys": {object: &Passkeys{}, readable: true}, // key suffix: NAME of the user

	"issuer":        {object: &Issuer{}, readable: true}, // key suffix: NAME
	"issuers":       {object: &changeMark{}, readable: true},
	"claimbinding":  {object: &ClaimBinding{}, readable: true}, // key suffix: NAME
	"claimbindings": {object: &changeMark{}, readable: true},
	"issuermark":    {object: &issuerMark{}}, // key suffix: NAME
	"assertion":     {object: &assertion{}},  // key suffix: HASH

	"idprovider":  {object: &IDProvider{}, readable: true},
	"idaudiences": {object: &IDAudiences{}, readable: true}, // key suffix: VAULT/PIPELINE

	"sso":        {object: &SSOProvider{}, readable: true},
	"ssoaccount": {object: &SSOAccount{}, readable: true}, // key suffix: USER
	"ssosubject": {object: &ssoSubject{}},                 // key suffix: HASH of issuer and subject

	"vault":       {object: &Vault{}, readable: true},        // key suffix: NAME
	"key":         {object: &keyHead{}, readable: true},      // key suffix: PURPOSE
	"keygen":      {object: &WrappedKey{}},                   // key suffix: PURPOSE NUL GENERATION
	"keyrotation": {object: &KeyRotation{}, readable: true},  // key suffix: NAME
	"operators":   {object: &KeyHolderSet{}, readable: true}, // key suffix: "next" or "current"
	"secret":      {object: &Secret{}, readable: true},       // key suffix: VAULT / PATH
	"metadata":    {object: &Metadata{}, cold: true},         // key suffix: VAULT / PATH
	"version":     {object: &storedVersion{}, cold: true},    // key suffix: VAULT / PATH NUL VERSION
	"data":        {object: &EncryptedValue{}, cold: true},   // key suffix: VAULT / PATH NUL VERSION

	"rotation":       {object: &Rotation{}, readable: true}, // key suffix: VAULT / PATH
	"rotations":      {object: &changeMark{}, readable: true},
	"rotated":        {object: &RotationRecord{}, uncached: true},              // key suffix: VAULT / PATH NUL NUMBER
	"pipeline":       {object: &Pipeline{}, readable: true},                    // key suffix: VAULT / NAME
	"pipelinemark":   {object: &pipelineMark{}},                                // key suffix: VAULT / NAME
	"pipelineuser":   {object: &PipelineUser{}, readable: true},                // key suffix: VAULT / NAME / PRINCIPAL
	"runner":         {object: &runner{}, readable: true},                      // key suffix: PRINCIPAL
	"sealrevocation": {object: &EncryptedVariableRevocation{}, readable: true}, // key suffix: VAULT / PIPELINE / HASH

	"leaserole":  {object: &LeaseRole{}, readable: true},             // key suffix: VAULT / NAME
	"leaseterms": {object: &leaseTerms{}},                            // key suffix: REVISION
	"lease":      {object: &Lease{}, readable: true, uncached: true}, // key suffix: ID
	"leasemark":  {object: &leaseMark{}},                             // key suffix: SCOPE
	"leasedue":   {object: &marker{}, uncached: true},                // key suffix: TIME ID
	"leasequeue": {object: &marker{}, uncached: true},                // key suffix: SERVER NUL TIME ID
	"leasedead":  {object: &marker{}, uncached: true},                // key suffix: ID
	"leaseof":    {object: &marker{}, uncached: true},                // key suffix: SCOPE NUL INDEX ID

	"upstream": {object: &Upstream{}, readable: true}, // key suffix: VAULT / NAME

	"consumer":  {object: &consumer{}},               // key suffix: PRINCIPAL / ID
	"consumers": {object: &consumerCount{}},          // key suffix: PRINCIPAL, or none for the total count
	"using":     {object: &marker{}, uncached: true}, // key suffix: VAULT / PATH NUL PRINCIPAL / ID
	"event":     {object: &Event{}},                  // key suffix: INDEX ORDINAL
	"events":    {object: &eventMark{}},

	"recipients": {object: &Recipients{}}, // key suffix: VAULT / PATH
	"exposure":   {object: &exposure{}},   // key suffix: VAULT / PATH

	"sink":       {object: &Sink{}, readable: true}, // key suffix: NAME
	"sinks":      {object: &changeMark{}, readable: true},
	"sinkcursor": {object: &SinkCursor{}},    // key suffix: NAME
	"sinkchange": {object: &SinkChange{}},    // key suffix: ID
	"archived":   {object: &ArchiveObject{}}, // key suffix: ID of the sink, TO FROM
	"retention":  {object: &Retention{}, readable: true},

	"request": {object: &request{}, uncached: true}, // key suffix: REQUEST ID, PRINCIPAL
	"expiry":  {object: &marker{}, uncached: true},  // key suffix: TIME, name of the object that expires
}

// kindOf returns the table entry for a key, or the zero value if there is none.
func kindOf(name string) storedKind {
	kind, _, _ := strings.Cut(name, "/")
	return stored[kind]
}

func encodeObject(o object) []byte { return format.Encode(objectFormat, o) }

func decodeObject(name string, data []byte) (object, error) {
	kind := kindOf(name)
	if kind.object == nil {
		return nil, &UnknownFormatError{What: "object prefix"}
	}
	if err := format.Check("object", data, objectFormat); err != nil {
		return nil, err
	}
	o := newLike(kind.object)
	if err := format.Decode(data[1:], o); err != nil {
		return nil, err
	}
	return o, nil
}

// marker is an empty object, used for index entries whose key holds all the information.
type marker struct{}

// changeMark holds the Raft index of the last change to any object of one type, such as any policy.
// By listing the changeMark in Command.Reads, a command detects concurrent changes to all objects
// of that type.
type changeMark struct{ Changed uint64 }

func (o *changeMark) changed() uint64 { return o.Changed }

// touchMark sets the changeMark with the given database key to the current Raft index.
func (t *tx) touchMark(name string) {
	t.notable = true
	t.put(name, &changeMark{Changed: t.index})
}

// remove deletes the named object, and records the change in a changeMark. The `mark` argument is
// the changeMark's database key.
func (t *tx) remove(name, mark string) outcome {
	if t.lookup(name) == nil {
		return reject(CodeNotFound)
	}
	t.del(name)
	t.touchMark(mark)
	return done()
}

// isSegment reports whether s is valid as one slash-separated segment of a database key. It only
// ensures that keys are unambiguous. Package api/name validates user-chosen names much more
// strictly.
func isSegment(s string) bool { return isPath(s) && !strings.Contains(s, "/") }

// isPath reports whether s is valid as the last part of a database key. That part may contain
// slashes.
func isPath(s string) bool {
	return s != "" && len(s) <= MaxName && utf8.ValidString(s) && strings.IndexByte(s, 0) < 0
}

// isPrincipal reports whether s is a well-formed principal name, such as user/alice.
func isPrincipal(s string) bool {
	kind, name, found := strings.Cut(s, "/")
	return found && isSegment(kind) && isSegment(name)
}

// isHash reports whether h has a valid length for a credential hash.
func isHash(h []byte) bool { return len(h) >= 16 && len(h) <= 64 }
