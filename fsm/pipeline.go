package fsm

import (
	"encoding/hex"
	"slices"
	"strings"
)

// Pipeline describes a job, such as a CI job: which workloads can run it, and which variables each
// run receives. A workload that is listed in Identities gets access to the secrets that the
// Variables field refers to. One MAC covers the whole pipeline, so every change replaces the whole
// object.
type Pipeline struct {
	Vault, Name string
	// Identities lists, in sorted order, the workloads that can run the pipeline, such as
	// "workload/ml/x". A workload can run only one pipeline, which must be in the workload's own
	// vault.
	Identities []string
	Variables  []PipelineVariable // sorted by name
	Keys       []PipelineKey      // oldest first; new variables are encrypted to the newest key
	// Offline is how many seconds a client machine may cache the variables' values, so that it can
	// start the pipeline's jobs while the cluster is down. Zero disables caching.
	Offline uint32
	Created int64
	MAC     []byte
	Changed uint64
}

// PipelineVariable is one variable that a pipeline's jobs receive. Its value comes from Reference
// or Encrypted. If both fields are empty, the job itself supplies the encrypted value, from its own
// configuration.
type PipelineVariable struct {
	Name      string
	Reference string // a secret reference (hizo://VAULT/PATH#FIELD), or a reference to a lease role
	Encrypted []byte // an encrypted variable stored with the pipeline
}

// PipelineKey is a key pair for encrypting a pipeline's variables. The private key is never stored.
// It is derived from Salt and a key in the cluster's keyring.
type PipelineKey struct {
	ID         []byte // the first 16 bytes of the SHA-256 of the public key
	Salt       []byte
	Generation uint32 // generation of the keyring key "pipeline" from which this key is derived
	Created    int64
	Until      int64 // when the key expires; 0 for the current key
}

// PipelinePut creates a pipeline if Create is set, and otherwise replaces it. A command that
// replaces a pipeline lists the existing pipeline in Command.Reads, so that concurrent changes are
// detected.
type PipelinePut struct {
	Pipeline Pipeline
	Create   bool
}

// PipelineDelete removes a pipeline, its keys and its list of revoked variables. Variables that
// were encrypted for the pipeline can never be decrypted again.
type PipelineDelete struct{ Vault, Name string }

// EncryptedVariableRevocation records that one encrypted variable is revoked. It can also be
// applied as a command, which stores the revocation.
type EncryptedVariableRevocation struct {
	Vault, Pipeline string
	ID              []byte // ID of the encrypted variable, which all its re-encrypted copies share
	By              string
	Expires         int64 // when the encrypted variable expires; 0 if unknown
	Created         int64
	MAC             []byte
	Changed         uint64
}

// Injection is the command that reads the variables for one job of a pipeline. It returns the
// ciphertexts of the secrets in Refs. It also writes audit records for the decryption of the
// variables in EncryptedVariables.
//
// Command.Audits must have one element for each element of Refs, followed by one for each encrypted
// variable. The total must not exceed MaxRefs.
type Injection struct {
	Vault, Pipeline    string
	Refs               []Ref
	EncryptedVariables [][]byte // IDs of the encrypted variables
	Scan               bool     // the read is no use of the secrets (see SecretAge.Used)
	WithDeleted        bool     // soft-deleted versions are readable too
}

// runner is an index entry that maps a workload to its pipeline. It grants no access by itself: the
// pipeline must also list the workload.
type runner struct {
	Vault, Name string
	Changed     uint64
}

// Limits of pipelines.
const (
	MaxPipelines           = 2000
	MaxPipelineIdentities  = 64
	MaxPipelineVariables   = 512 // maximum per pipeline
	MaxPipelineKeys        = 16
	MaxPipelineEncrypted   = 256 << 10 // total bytes of encrypted variables per pipeline
	MaxVariableRevocations = 4096      // maximum per pipeline
	MaxPipelineOffline     = 24 * 3600 // upper bound of Pipeline.Offline, in seconds
)

// ObjPipeline returns the database key of a pipeline, "pipeline/VAULT/NAME".
func ObjPipeline(vault, name string) string { return "pipeline/" + vault + "/" + name }

// ObjRunner returns the database key of the index entry that maps a workload principal to its
// pipeline.
func ObjRunner(principal string) string { return "runner/" + principal }

// ObjEncryptedVariableRevocation returns the database key under which an encrypted variable's
// revocation is stored.
func ObjEncryptedVariableRevocation(vault, pipeline string, id []byte) string {
	return revocationPrefix(vault, pipeline) + hex.EncodeToString(id)
}

func revocationPrefix(vault, pipeline string) string {
	return "sealrevocation/" + vault + "/" + pipeline + "/"
}

func (o *Pipeline) changed() uint64                    { return o.Changed }
func (o *runner) changed() uint64                      { return o.Changed }
func (o *EncryptedVariableRevocation) changed() uint64 { return o.Changed }
func (o *EncryptedVariableRevocation) deleteAt() int64 { return o.Expires }

// MACDomain implements MACed.
func (Pipeline) MACDomain() string { return "hizo/mac/pipeline/1" }

// MACBody implements MACed. It covers the pipeline's workloads, variables and keys.
func (p Pipeline) MACBody() []byte {
	t := tuple(nil).text(p.Vault).text(p.Name).texts(p.Identities).number(uint64(len(p.Variables)))
	for _, v := range p.Variables {
		t = t.text(v.Name).text(v.Reference).bytes(v.Encrypted)
	}
	t = t.number(uint64(len(p.Keys)))
	for _, k := range p.Keys {
		t = t.bytes(k.ID).bytes(k.Salt).number(uint64(k.Generation)).number(uint64(k.Created)).number(uint64(k.Until))
	}
	return t.number(uint64(p.Offline))
}

// MACDomain implements MACed.
func (EncryptedVariableRevocation) MACDomain() string { return "hizo/mac/sealrevocation/1" }

// MACBody implements MACed. It covers the whole revocation.
func (r EncryptedVariableRevocation) MACBody() []byte {
	return tuple(nil).text(r.Vault).text(r.Pipeline).bytes(r.ID).text(r.By).number(uint64(r.Expires))
}

// PipelineOf returns the pipeline that lists the given workload principal, and whether there is
// one.
func (s *Store) PipelineOf(principal string) (Pipeline, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if r := find[runner](s, ObjRunner(principal)); r != nil {
		if p := find[Pipeline](s, ObjPipeline(r.Vault, r.Name)); p != nil {
			return *p, true
		}
	}
	return Pipeline{}, false
}

// Pipeline returns the named pipeline, and whether it exists.
func (s *Store) Pipeline(vault, name string) (Pipeline, bool) {
	return read[Pipeline](s, ObjPipeline(vault, name))
}

// EncryptedVariableRevocations returns the revoked encrypted variables of a pipeline, sorted by
// ID.
func (s *Store) EncryptedVariableRevocations(vault, pipeline string) []EncryptedVariableRevocation {
	return list[EncryptedVariableRevocation](s, revocationPrefix(vault, pipeline))
}

// Key returns the pipeline key with the given ID.
func (p *Pipeline) Key(id []byte) (PipelineKey, bool) {
	for _, k := range p.Keys {
		if slices.Equal(k.ID, id) {
			return k, true
		}
	}
	return PipelineKey{}, false
}

// Variable returns a variable by its name.
func (p *Pipeline) Variable(name string) (PipelineVariable, bool) {
	i, found := slices.BinarySearchFunc(p.Variables, name, func(v PipelineVariable, n string) int {
		return strings.Compare(v.Name, n)
	})
	if !found {
		return PipelineVariable{}, false
	}
	return p.Variables[i], true
}

// valid reports whether the pipeline passes all checks that do not depend on the state.
func (p *Pipeline) valid() bool {
	if !isSegment(p.Vault) || !isSegment(p.Name) || len(p.Identities) > MaxPipelineIdentities ||
		p.Offline > MaxPipelineOffline || len(p.Variables) > MaxPipelineVariables || len(p.Keys) == 0 ||
		len(p.Keys) > MaxPipelineKeys {
		return false
	}
	for i, id := range p.Identities {
		if VaultOfWorkload(id) != p.Vault || i > 0 && p.Identities[i-1] >= id {
			return false
		}
	}
	encrypted := 0
	for i := range p.Variables {
		v := &p.Variables[i]
		if encrypted += len(v.Encrypted); !isSegment(v.Name) ||
			v.Reference != "" && (len(v.Encrypted) > 0 || !isPath(v.Reference)) ||
			i > 0 && p.Variables[i-1].Name >= v.Name {
			return false
		}
	}
	for i := range p.Keys {
		k, last := &p.Keys[i], i == len(p.Keys)-1
		if len(k.ID) != 16 || len(k.Salt) != 16 || k.Generation == 0 || last != (k.Until == 0) {
			return false
		}
	}
	return encrypted <= MaxPipelineEncrypted
}

func (b *PipelinePut) apply(t *tx) outcome {
	p := b.Pipeline
	if !p.valid() {
		return reject(CodeInvalid)
	}
	name := ObjPipeline(p.Vault, p.Name)
	have := find[Pipeline](t, name)
	switch {
	case b.Create && have != nil:
		return reject(CodeExists)
	case !b.Create && have == nil, t.lookup(ObjVault(p.Vault)) == nil:
		return reject(CodeNotFound)
	}
	if b.Create {
		if t.count("pipeline/") >= MaxPipelines {
			return reject(CodeLimit)
		}
		have = &Pipeline{Created: t.time}
	}
	for _, id := range have.Identities {
		if !slices.Contains(p.Identities, id) {
			t.del(ObjRunner(id))
			t.revokeLeases(LeasesOfPrincipal, id)
		}
	}
	for _, id := range p.Identities {
		if t.lookup(id) == nil {
			return reject(CodeNotFound)
		}
		r := find[runner](t, ObjRunner(id))
		switch {
		case r == nil:
			t.put(ObjRunner(id), &runner{Vault: p.Vault, Name: p.Name, Changed: t.index})
		case r.Vault != p.Vault || r.Name != p.Name:
			return reject(CodeExists) // a workload can belong to only one pipeline
		}
	}
	p.Created, p.Changed = have.Created, t.index
	t.put(name, &p)
	t.emit(Event{Kind: EventPipelineChanged, Vault: p.Vault, Path: p.Name})
	t.touchMark(ObjSecretUses(p.Vault))
	return done()
}

func (b *PipelineDelete) apply(t *tx) outcome {
	have := find[Pipeline](t, ObjPipeline(b.Vault, b.Name))
	if have == nil {
		return reject(CodeNotFound)
	}
	for _, id := range have.Identities {
		t.del(ObjRunner(id))
	}
	for name := range t.names(ObjPipelineUser(b.Vault, b.Name, ""), "") {
		t.del(name)
	}
	t.revokeLeases(LeasesOfPipeline, b.Vault+"/"+b.Name)
	for name := range t.names(revocationPrefix(b.Vault, b.Name), "") {
		t.del(name)
	}
	t.del(ObjIDAudiences(b.Vault, b.Name))
	t.del(ObjPipeline(b.Vault, b.Name))
	t.del(objPipelineMark(b.Vault, b.Name))
	t.emit(Event{Kind: EventPipelineChanged, Vault: b.Vault, Path: b.Name})
	return done()
}

// apply revokes an encrypted variable permanently. To keep using the variable's value, its owner
// must encrypt the value again as a new variable.
func (b *EncryptedVariableRevocation) apply(t *tx) outcome {
	if !isHash(b.ID) || b.Expires < 0 || b.By == "" {
		return reject(CodeInvalid)
	}
	if t.lookup(ObjPipeline(b.Vault, b.Pipeline)) == nil {
		return reject(CodeNotFound)
	}
	name := ObjEncryptedVariableRevocation(b.Vault, b.Pipeline, b.ID)
	if t.lookup(name) != nil {
		return reject(CodeExists)
	}
	if b.Expires != 0 && b.Expires <= t.time {
		return reject(CodeExpired)
	}
	if t.count(revocationPrefix(b.Vault, b.Pipeline)) >= MaxVariableRevocations {
		return reject(CodeLimit)
	}
	r := *b
	r.Created, r.Changed = t.time, t.index
	t.put(name, &r)
	t.emit(Event{Kind: EventPipelineChanged, Vault: b.Vault, Path: b.Pipeline})
	return done()
}

// apply returns all the requested pipeline variables. If any variable is unavailable, it returns
// none.
func (b *Injection) apply(t *tx) outcome { return b.inject(t, len(t.cmd.Audits)) }

// inject reads the values for one job of the pipeline. The `audits` argument is the number of audit
// records that the command supplies for these values. It must equal the number of values.
func (b *Injection) inject(t *tx, audits int) outcome {
	n := len(b.Refs) + len(b.EncryptedVariables)
	if n == 0 || n > MaxRefs || audits != n {
		return reject(CodeInvalid)
	}
	codes := make([]Code, n)
	for i := range codes {
		codes[i] = CodeOK
	}
	pipeline := t.lookup(ObjPipeline(b.Vault, b.Pipeline)) != nil
	for i, id := range b.EncryptedVariables {
		switch {
		case !pipeline:
			codes[len(b.Refs)+i] = CodeNotFound
		case t.lookup(ObjEncryptedVariableRevocation(b.Vault, b.Pipeline, id)) != nil:
			codes[len(b.Refs)+i] = CodeDenied
		}
	}
	out := t.release(b.Refs, codes, func(ref Ref) (VersionData, Code) {
		v, code := t.resolve(ref)
		if code == CodeDeleted && b.WithDeleted {
			return t.readVersion(v.Ref, true)
		}
		return v, code
	})
	if out.Code == CodeOK && !b.Scan {
		t.markUsed(b.Refs...)
	}
	return out
}

// PipelineUser lets a user or group run a pipeline with their own login. Apply deletes this permission
// when the user is disabled or the pipeline is deleted. The permission is stored outside the
// Pipeline object, because Apply cannot recompute that object's MAC after a change.
type PipelineUser struct {
	Vault, Pipeline string
	Principal       string // for example "user/alice" or "group/vision"
	MAC             []byte
	Changed         uint64
}

// PipelineUsersSet allows users to run a pipeline. If Remove is set, it instead removes that
// permission, and revokes the leases created by those users' runs of the pipeline.
type PipelineUsersSet struct {
	Users  []PipelineUser
	Remove bool
}

// MaxPipelineUsers is the maximum number of users allowed to run one pipeline.
const MaxPipelineUsers = 256

const (
	prefixPipelineUser = "pipelineuser/"
	prefixMayRun       = "mayrun/" // index of pipelines by the users and groups that may run them
)

// ObjPipelineUser returns the database key of a user's permission to run a pipeline.
func ObjPipelineUser(vault, pipeline, principal string) string {
	return prefixPipelineUser + vault + "/" + pipeline + "/" + principal
}

func (u *PipelineUser) changed() uint64 { return u.Changed }
func (u *PipelineUser) name() string    { return ObjPipelineUser(u.Vault, u.Pipeline, u.Principal) }

func (u *PipelineUser) indexKeys() []string {
	return []string{prefixMayRun + u.Principal + "\x00" + u.Vault + "/" + u.Pipeline}
}

// MACDomain implements MACed.
func (PipelineUser) MACDomain() string { return "hizo/mac/pipelineuser/1" }

// MACBody implements MACed. It covers the pipeline and the user.
func (u PipelineUser) MACBody() []byte {
	return tuple(nil).text(u.Vault).text(u.Pipeline).text(u.Principal)
}

// PipelineUser returns a user's permission to run a pipeline.
func (s *Store) PipelineUser(vault, pipeline, principal string) (PipelineUser, bool) {
	return read[PipelineUser](s, ObjPipelineUser(vault, pipeline, principal))
}

// PipelineUsers lists the users allowed to run a pipeline, sorted by name.
func (s *Store) PipelineUsers(vault, pipeline string) []PipelineUser {
	return list[PipelineUser](s, ObjPipelineUser(vault, pipeline, ""))
}

// PipelinesRunBy returns the sorted names, as VAULT/NAME, of the pipelines that a user or group is
// allowed to run. Do not use the result for authorization, because it comes from an index that has
// no MAC.
func (s *Store) PipelinesRunBy(principal string) []string {
	return s.suffixes(prefixMayRun + principal + "\x00")
}

// apply grants or withdraws the permissions, which must all be for the same pipeline.
func (b *PipelineUsersSet) apply(t *tx) outcome {
	if len(b.Users) == 0 || len(b.Users) > MaxPipelineUsers {
		return reject(CodeInvalid)
	}
	vault, pipeline := b.Users[0].Vault, b.Users[0].Pipeline
	if t.lookup(ObjPipeline(vault, pipeline)) == nil {
		return reject(CodeNotFound)
	}
	for _, u := range b.Users {
		switch {
		case u.Vault != vault || u.Pipeline != pipeline || !isUser(u.Principal) && !isGroup(u.Principal):
			return reject(CodeInvalid)
		case b.Remove:
			t.del(u.name())
			t.revokeLeases(leasesOfPipelineUser, vault+"/"+pipeline+"/"+u.Principal)
		case isUser(u.Principal) && t.enabled(u.Principal) != CodeOK:
			return reject(t.enabled(u.Principal))
		default:
			u.Changed = t.index
			t.put(u.name(), &u)
		}
		if isGroup(u.Principal) {
			t.touchMark(ObjVaultGrants(vault))
		}
	}
	if len(all[PipelineUser](t, ObjPipelineUser(vault, pipeline, ""))) > MaxPipelineUsers {
		return reject(CodeLimit)
	}
	return done()
}

// removePipelineGrants removes all of a principal's permissions to run pipelines, so that a later
// principal with the same name does not inherit them.
func (t *tx) removePipelineGrants(principal string) {
	prefix := prefixMayRun + principal + "\x00"
	for key := range t.scan(prefix) {
		vault, pipeline, _ := strings.Cut(key[len(prefix):], "/")
		t.del(ObjPipelineUser(vault, pipeline, principal))
	}
}

// checkPipelines checks that the workload-to-pipeline index agrees with the pipelines' identities.
func (v *verifier) checkPipelines() {
	runners := 0
	for name, o := range v.objects {
		switch o := o.(type) {
		case *Pipeline:
			if name != ObjPipeline(o.Vault, o.Name) || !o.valid() || v.objects[ObjVault(o.Vault)] == nil {
				v.reportf("pipeline %q: %+v", name, *o)
			}
			for _, id := range o.Identities {
				runners++
				if r := find[runner](v, ObjRunner(id)); r == nil || r.Vault != o.Vault || r.Name != o.Name {
					v.reportf("%q runs another pipeline than %q", id, name)
				}
			}
		case *PipelineUser:
			if name != o.name() || v.objects[ObjPipeline(o.Vault, o.Pipeline)] == nil ||
				!isGroup(o.Principal) && enabled(v, o.Principal) != CodeOK {
				v.reportf("grant %q belongs to no pipeline, or to no enabled user", name)
			}
		case *runner:
			runners--
		case *EncryptedVariableRevocation:
			if name != ObjEncryptedVariableRevocation(o.Vault, o.Pipeline, o.ID) ||
				v.objects[ObjPipeline(o.Vault, o.Pipeline)] == nil {
				v.reportf("revocation %q belongs to no pipeline", name)
			}
		}
	}
	if runners != 0 {
		v.reportf("pipelines name %d more workloads than run one", runners)
	}
}
