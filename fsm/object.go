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
	object   object     // example value of the object's type
	grant    grantClass // whether the object grants access or sends data away; required
	readable bool       // the object may be listed in Command.Reads; requires the `indexed` interface
	uncached bool       // the object is never cached, because it is looked up only once or only scanned
	// cold means that the object is cached when it is read, but not when it is written. It is set
	// for objects that are rarely read soon after a write.
	cold bool
}

// stored maps the part of a database key before the first slash to the type of object stored there.
// The comment on each line describes the rest of the key. Numbers in keys are big-endian, so that
// they sort numerically, and hashes are hex-encoded. In this package, an object's "name" is its
// database key.
//
// To store a new type, add a line here and choose its grantClass. Also specify what limits the
// number of such objects (see quota.go).
//
// The database also contains data that is not in this table: the audit log (internal/auditlog), the
// position of the last applied Raft entry, and some counters (store.go).
var stored = map[string]storedKind{
	"cluster": {object: &Cluster{}, grant: noGrant, readable: true},
	"level":   {object: &level{}, grant: noGrant},
	"voters":  {object: &voters{}, grant: noGrant, readable: true},
	// The key "clock" holds the last clock correction. Each correction first saves the previous
	// value under "clock/INDEX", where INDEX is the correction's Raft index.
	"clock":      {object: &clockMark{}, grant: noGrant},
	"recovered":  {object: &Recovery{}, grant: noGrant},
	"backup":     {object: &Backup{}, grant: noGrant},
	"member":     {object: &Member{}, grant: grantOfEditors, readable: true}, // ID
	"membership": {object: &Membership{}, grant: noGrant, readable: true},
	"jointoken":  {object: &JoinToken{}, grant: grantOfCreator, readable: true}, // HASH
	"givenup":    {object: &Abandoned{}, grant: noGrant},                        // HASH of the node's public key
	"deal":       {object: &Deal{}, grant: noGrant},                             // NUMBER
	"checkpoint": {object: &Checkpoint{}, grant: noGrant, uncached: true},       // SIZE of the audit log
	"auditmarks": {object: &auditlog.Marks{}, grant: noGrant},
	"signers":    {object: &signerSet{}, grant: noGrant}, // audit log SIZE from which these signers apply

	"user":       {object: &User{}, grant: grantOfEditors, readable: true},     // NAME
	"workload":   {object: &Workload{}, grant: grantOfEditors, readable: true}, // VAULT / NAME
	"roles":      {object: &roleSet{}, grant: grantOfCreator, readable: true},  // PRINCIPAL
	"holder":     {object: &marker{}, grant: noGrant, uncached: true},          // ROLE / PRINCIPAL
	"generation": {object: &revocationCount{}, grant: noGrant},                 // PRINCIPAL
	"token":      {object: &storedToken{}, grant: noGrant, readable: true},     // HASH
	"secretid":   {object: &SecretID{}, grant: grantOfCreator, readable: true}, // HASH
	"enrolment":  {object: &Enrollment{}, grant: noGrant, readable: true},      // HASH
	// The rest of the database key is the hash of the certificate's public key.
	"certificate": {object: &Certificate{}, grant: grantOfCreator, readable: true},
	"access":      {object: &Access{}, grant: noGrant, readable: true},
	// The rest of the database key is the full key of the credential that the Origin describes.
	"origin":   {object: &Origin{}, grant: noGrant},
	"authors":  {object: &authorList{}, grant: noGrant, uncached: true},    // the database key of the grant
	"policy":   {object: &Policy{}, grant: grantOfCreator, readable: true}, // NAME
	"policies": {object: &changeMark{}, grant: noGrant, readable: true},

	"link":     {object: &Link{}, grant: noGrant, readable: true},            // HASH
	"passkeys": {object: &Passkeys{}, grant: grantOfCreator, readable: true}, // NAME of the user

	"vaultroles":  {object: &roleSet{}, grant: grantOfCreator},                    // VAULT / PRINCIPAL
	"rolevault":   {object: &marker{}, grant: noGrant, uncached: true},            // PRINCIPAL NUL VAULT
	"vaultgrants": {object: &changeMark{}, grant: noGrant, readable: true},        // VAULT
	"delegation":  {object: &Delegation{}, grant: grantOfEditors, readable: true}, // VAULT
	"share":       {object: &Share{}, grant: grantOfCreator},                      // VAULT / RECIPIENT / KIND / NAME
	"sharedwith":  {object: &marker{}, grant: noGrant, uncached: true},            // RECIPIENT / VAULT / KIND / NAME
	"mayrun":      {object: &marker{}, grant: noGrant, uncached: true},            // PRINCIPAL NUL VAULT / PIPELINE

	"issuer":        {object: &Issuer{}, grant: grantOfCreator, readable: true}, // NAME
	"issuers":       {object: &changeMark{}, grant: noGrant, readable: true},
	"claimbinding":  {object: &ClaimBinding{}, grant: grantOfCreator, readable: true}, // VAULT / NAME
	"claimbindings": {object: &changeMark{}, grant: noGrant, readable: true},
	"issuermark":    {object: &issuerMark{}, grant: noGrant}, // NAME
	"assertion":     {object: &assertion{}, grant: noGrant},  // HASH

	"idprovider":  {object: &IDProvider{}, grant: grantOfEditors, readable: true},
	"idaudiences": {object: &IDAudiences{}, grant: grantOfEditors, readable: true}, // VAULT/PIPELINE

	"sso":        {object: &SSOProvider{}, grant: grantOfEditors, readable: true},
	"ssoaccount": {object: &SSOAccount{}, grant: grantOfCreator, readable: true}, // USER
	"ssosubject": {object: &ssoSubject{}, grant: noGrant},                        // HASH of issuer and subject

	"vault":       {object: &Vault{}, grant: noGrant, readable: true},               // NAME
	"key":         {object: &keyHead{}, grant: noGrant, readable: true},             // PURPOSE
	"keygen":      {object: &WrappedKey{}, grant: noGrant},                          // PURPOSE NUL GENERATION
	"keyrotation": {object: &KeyRotation{}, grant: noGrant, readable: true},         // NAME
	"operators":   {object: &KeyHolderSet{}, grant: grantOfEditors, readable: true}, // "next" or "current"
	"secret":      {object: &Secret{}, grant: noGrant, readable: true},              // VAULT / PATH
	"secretuses":  {object: &changeMark{}, grant: noGrant, readable: true},          // VAULT
	"metadata":    {object: &Metadata{}, grant: noGrant, cold: true},                // VAULT / PATH
	"version":     {object: &storedVersion{}, grant: noGrant, cold: true},           // VAULT / PATH NUL VERSION
	"data":        {object: &EncryptedValue{}, grant: noGrant, cold: true},          // VAULT / PATH NUL VERSION
	"dates":       {object: &storedDates{}, grant: noGrant, cold: true},             // VAULT / PATH NUL VERSION
	"age":         {object: &SecretAge{}, grant: noGrant},                           // VAULT / PATH
	"maxage":      {object: &MaxAge{}, grant: noGrant},                              // VAULT

	"rotation":       {object: &Rotation{}, grant: grantOfEditors, readable: true}, // VAULT / PATH
	"rotations":      {object: &changeMark{}, grant: noGrant, readable: true},
	"rotated":        {object: &RotationRecord{}, grant: noGrant, uncached: true},              // VAULT / PATH NUL NUMBER
	"pipeline":       {object: &Pipeline{}, grant: grantOfEditors, readable: true},             // VAULT / NAME
	"pipelinemark":   {object: &pipelineMark{}, grant: noGrant},                                // VAULT / NAME
	"pipelineuser":   {object: &PipelineUser{}, grant: grantOfEditors, readable: true},         // VAULT / NAME / PRINCIPAL
	"runner":         {object: &runner{}, grant: noGrant, readable: true},                      // PRINCIPAL
	"sealrevocation": {object: &EncryptedVariableRevocation{}, grant: noGrant, readable: true}, // VAULT / PIPELINE / HASH

	"leaserole":  {object: &LeaseRole{}, grant: grantOfEditors, readable: true},      // VAULT / NAME
	"leaseterms": {object: &leaseTerms{}, grant: noGrant},                            // REVISION
	"lease":      {object: &Lease{}, grant: noGrant, readable: true, uncached: true}, // ID
	"leasemark":  {object: &leaseMark{}, grant: noGrant},                             // SCOPE
	"leasedue":   {object: &marker{}, grant: noGrant, uncached: true},                // TIME ID
	"leasequeue": {object: &marker{}, grant: noGrant, uncached: true},                // VAULT / SERVER NUL TIME ID
	"leasedead":  {object: &marker{}, grant: noGrant, uncached: true},                // ID
	"leaseof":    {object: &marker{}, grant: noGrant, uncached: true},                // SCOPE NUL INDEX ID

	"upstream": {object: &Upstream{}, grant: grantOfEditors, readable: true}, // VAULT / NAME

	"usage":        {object: &Usage{}, grant: noGrant},    // VAULT; absent if nothing is used
	"activity":     {object: &Activity{}, grant: noGrant}, // VAULT, or none for the denials in no vault
	"deletedvault": {object: &marker{}, grant: noGrant},   // NAME

	"consumer":     {object: &consumer{}, grant: noGrant},               // PRINCIPAL / ID
	"consumercall": {object: &consumerCall{}, grant: noGrant},           // PRINCIPAL / ID
	"consumers":    {object: &consumerCount{}, grant: noGrant},          // PRINCIPAL, or none for the total count
	"using":        {object: &marker{}, grant: noGrant, uncached: true}, // VAULT / PATH NUL PRINCIPAL / ID
	"event":        {object: &Event{}, grant: noGrant},                  // INDEX ORDINAL
	"events":       {object: &eventMark{}, grant: noGrant},

	"recipients": {object: &Recipients{}, grant: noGrant},      // VAULT / PATH
	"requester":  {object: &storedRequester{}, grant: noGrant}, // HASH
	"exposure":   {object: &exposure{}, grant: noGrant},        // VAULT / PATH

	"sink":       {object: &Sink{}, grant: grantOfEditors, readable: true}, // NAME
	"sinks":      {object: &changeMark{}, grant: noGrant, readable: true},
	"sinkcursor": {object: &SinkCursor{}, grant: noGrant},        // NAME
	"sinkchange": {object: &SinkChange{}, grant: grantOfCreator}, // ID
	"archived":   {object: &ArchiveObject{}, grant: noGrant},     // ID of the sink, TO FROM
	"retention":  {object: &Retention{}, grant: noGrant, readable: true},

	"request": {object: &request{}, grant: noGrant, uncached: true}, // REQUEST ID, PRINCIPAL
	"expiry":  {object: &marker{}, grant: noGrant, uncached: true},  // TIME, name of the object that expires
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

// marker is an empty object, whose key holds all the information. See index.go.
type marker struct{}

// changeMark is a version stamp for a whole group of objects, such as all policies. It holds the
// Raft index of the last change to any object in the group. A command that lists the changeMark in
// Command.Reads is rejected if any of those objects changes concurrently.
type changeMark struct{ Changed uint64 }

func (o *changeMark) changed() uint64 { return o.Changed }

// touchMark records that a group of objects has changed. It stores the current Raft index in the
// group's changeMark, whose database key is `name`.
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
