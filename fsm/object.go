package fsm

import (
	"strings"
	"unicode/utf8"

	"github.com/hizo/hizo/fsm/internal/auditlog"
	"github.com/hizo/hizo/fsm/internal/format"
)

// object is a pointer to one of the types in the table below. Stored objects are shared with
// readers and the cache, so they must be copied before they are modified.
type object any

// indexed is an object that knows the Raft index of its last change.
type indexed interface{ changed() uint64 }

// storedKind is one kind of object in the store.
type storedKind struct {
	object   object // an example of its type
	readable bool   // it can appear in read sets; its type must implement indexed
	uncached bool   // never cached, because it is looked up only once or only scanned
	cold     bool   // cached on read but not on write, because it is rarely read soon
}

// stored is the table of all object types, by the part of the key before the first slash. An
// object's name is its key on disk and in read sets. Each line's comment gives the rest of the key.
// Numbers in keys are big-endian, so that they sort numerically, and hashes are hex.
//
// To store a new type, add a line here. The database also contains the audit log
// (internal/auditlog), the position and some counters (store.go).
var stored = map[string]storedKind{
	"cluster":    {object: &Cluster{}, readable: true},
	"level":      {object: &level{}},
	"voters":     {object: &voters{}, readable: true},
	"clock":      {object: &clockMark{}}, // the last correction; INDEX: the one before that at this index
	"recovered":  {object: &Recovery{}},
	"backup":     {object: &Backup{}},
	"member":     {object: &Member{}, readable: true}, // ID
	"membership": {object: &Membership{}, readable: true},
	"jointoken":  {object: &JoinToken{}, readable: true},  // HASH
	"givenup":    {object: &GivenUp{}},                    // HASH of the node's key
	"deal":       {object: &Deal{}},                       // NUMBER
	"checkpoint": {object: &Checkpoint{}, uncached: true}, // SIZE
	"auditmarks": {object: &auditlog.Marks{}},
	"signers":    {object: &signerSet{}}, // SIZE of the first tree that they sign

	"user":        {object: &User{}, readable: true},        // NAME
	"workload":    {object: &Workload{}, readable: true},    // NAME
	"roles":       {object: &roleSet{}, readable: true},     // PRINCIPAL
	"holder":      {object: &marker{}, uncached: true},      // ROLE / PRINCIPAL
	"generation":  {object: &revocationCount{}},             // PRINCIPAL
	"token":       {object: &storedToken{}, readable: true}, // HASH
	"secretid":    {object: &SecretID{}, readable: true},    // HASH
	"enrolment":   {object: &Enrollment{}, readable: true},  // HASH
	"certificate": {object: &Certificate{}, readable: true}, // HASH of the key
	"access":      {object: &Access{}, readable: true},
	"origin":      {object: &Origin{}},                 // name of the object that it is about
	"policy":      {object: &Policy{}, readable: true}, // NAME
	"policies":    {object: &changeMark{}, readable: true},

	"link":     {object: &Link{}, readable: true},     // HASH
	"passkeys": {object: &Passkeys{}, readable: true}, // NAME of the user

	"issuer":        {object: &Issuer{}, readable: true}, // NAME
	"issuers":       {object: &changeMark{}, readable: true},
	"claimbinding":  {object: &ClaimBinding{}, readable: true}, // NAME
	"claimbindings": {object: &changeMark{}, readable: true},
	"issuermark":    {object: &issuerMark{}}, // NAME
	"assertion":     {object: &assertion{}},  // HASH

	"idprovider":  {object: &IDProvider{}, readable: true},
	"idaudiences": {object: &IDAudiences{}, readable: true}, // VAULT/PIPELINE

	"sso":        {object: &SSOProvider{}, readable: true},
	"ssoaccount": {object: &SSOAccount{}, readable: true}, // USER
	"ssosubject": {object: &ssoSubject{}},                 // HASH of issuer and subject

	"vault":       {object: &Vault{}, readable: true},       // NAME
	"key":         {object: &keyHead{}, readable: true},     // PURPOSE
	"keygen":      {object: &WrappedKey{}},                  // PURPOSE NUL GENERATION
	"keyrotation": {object: &KeyRotation{}, readable: true}, // NAME
	"operators":   {object: &OperatorSet{}, readable: true}, // next, current
	"secret":      {object: &Secret{}, readable: true},      // VAULT / PATH
	"metadata":    {object: &Metadata{}, cold: true},        // VAULT / PATH
	"version":     {object: &storedVersion{}, cold: true},   // VAULT / PATH NUL VERSION
	"data":        {object: &EncryptedValue{}, cold: true},  // VAULT / PATH NUL VERSION

	"rotation":       {object: &Rotation{}, readable: true}, // VAULT / PATH
	"rotations":      {object: &changeMark{}, readable: true},
	"rotated":        {object: &RotationRecord{}, uncached: true},        // VAULT / PATH NUL NUMBER
	"pipeline":       {object: &Pipeline{}, readable: true},              // VAULT / NAME
	"pipelinemark":   {object: &pipelineMark{}},                          // VAULT / NAME
	"pipelineuser":   {object: &PipelineUser{}, readable: true},          // VAULT / NAME / PRINCIPAL
	"runner":         {object: &runner{}, readable: true},                // PRINCIPAL
	"sealrevocation": {object: &SealedValueRevocation{}, readable: true}, // VAULT / PIPELINE / HASH

	"leaserole":  {object: &LeaseRole{}, readable: true},             // VAULT / NAME
	"leaseterms": {object: &leaseTerms{}},                            // REVISION
	"lease":      {object: &Lease{}, readable: true, uncached: true}, // ID
	"leasemark":  {object: &leaseMark{}},                             // SCOPE
	"leasedue":   {object: &marker{}, uncached: true},                // TIME ID
	"leasequeue": {object: &marker{}, uncached: true},                // SERVER NUL TIME ID
	"leasedead":  {object: &marker{}, uncached: true},                // ID
	"leaseof":    {object: &marker{}, uncached: true},                // SCOPE NUL INDEX ID

	"upstream": {object: &Upstream{}, readable: true}, // VAULT / NAME

	"consumer":  {object: &consumer{}},               // PRINCIPAL / ID
	"consumers": {object: &consumerCount{}},          // of all; PRINCIPAL: of one
	"using":     {object: &marker{}, uncached: true}, // VAULT / PATH NUL PRINCIPAL / ID
	"event":     {object: &Event{}},                  // INDEX ORDINAL
	"events":    {object: &eventMark{}},

	"recipients": {object: &Recipients{}}, // VAULT / PATH
	"exposure":   {object: &exposure{}},   // VAULT / PATH

	"sink":       {object: &Sink{}, readable: true}, // NAME
	"sinks":      {object: &changeMark{}, readable: true},
	"sinkcursor": {object: &SinkCursor{}},    // NAME
	"sinkchange": {object: &SinkChange{}},    // ID
	"archived":   {object: &ArchiveObject{}}, // ID of the sink, TO FROM
	"retention":  {object: &Retention{}, readable: true},

	"request": {object: &request{}, uncached: true}, // REQUEST ID, PRINCIPAL
	"expiry":  {object: &marker{}, uncached: true},  // TIME, name of the object that expires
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

// changeMark holds the index of the last change to any object of a kind. A decision that depends on
// all such objects puts the mark in its read set.
type changeMark struct{ Changed uint64 }

func (o *changeMark) changed() uint64 { return o.Changed }

// touchMark updates the changeMark with the given key.
func (t *tx) touchMark(name string) {
	t.notable = true
	t.put(name, &changeMark{Changed: t.index})
}

// remove deletes an object and updates its kind's changeMark.
func (t *tx) remove(name, mark string) outcome {
	if t.lookup(name) == nil {
		return reject(CodeNotFound)
	}
	t.del(name)
	t.touchMark(mark)
	return done()
}

// isSegment reports whether s is valid as one segment of a key. It only ensures that keys are
// unambiguous; package api/name validates user-chosen names much more strictly.
func isSegment(s string) bool { return isPath(s) && !strings.Contains(s, "/") }

// isPath reports whether s can be the end of an object's name, which may have several parts.
func isPath(s string) bool {
	return s != "" && len(s) <= MaxName && utf8.ValidString(s) && strings.IndexByte(s, 0) < 0
}

// isPrincipal reports whether s can be a principal, such as user/alice.
func isPrincipal(s string) bool {
	kind, name, found := strings.Cut(s, "/")
	return found && isSegment(kind) && isSegment(name)
}

// isHash reports whether h can be the hash of a credential.
func isHash(h []byte) bool { return len(h) >= 16 && len(h) <= 64 }
