package fsm

import (
	"encoding/hex"
	"slices"
	"strings"
)

// Pipeline says which workloads may run a job and which variables a run gets. Identities and
// references are grants. The MAC covers the whole pipeline, so every change is a new pipeline as a
// whole.
type Pipeline struct {
	Vault, Name string
	Identities  []string           // "workload/x", sorted; each workload runs one pipeline at most
	Variables   []PipelineVariable // sorted by name
	Keys        []PipelineKey      // oldest first; new values are sealed to the last one
	// seconds for which a machine may keep values, to start runs while the cluster is down; 0: not
	// at all
	Offline uint32
	Created int64
	MAC     []byte
	Changed uint64
}

// PipelineVariable is one variable of a run. Without Reference and SealedValue, the job's own
// configuration holds the sealed value.
type PipelineVariable struct {
	Name        string
	Reference   string // hizo://VAULT/PATH#FIELD, or that of a lease
	SealedValue []byte // kept with the pipeline
}

// PipelineKey is a key pair that values are sealed to. The private key is derived from the keyring
// and Salt, and stored nowhere.
type PipelineKey struct {
	ID         []byte // the first 16 bytes of the SHA-256 of the public key
	Salt       []byte
	Generation uint32 // of the keyring's key "pipeline"
	Created    int64
	Until      int64 // when the key stops opening values; 0: the current key
}

// PipelinePut makes a pipeline (Create) or replaces it. The read set of a change names the pipeline
// that it replaces.
type PipelinePut struct {
	Pipeline Pipeline
	Create   bool
}

// PipelineDelete removes a pipeline with its keys and revocations. Values that were sealed for it
// can never be opened again.
type PipelineDelete struct{ Vault, Name string }

// SealedValueRevocation says that one sealed value must not be opened any more. It is also the
// command that stores one.
type SealedValueRevocation struct {
	Vault, Pipeline string
	Digest          []byte // SHA-256 of the sealed value
	By              string
	Expires         int64 // when the sealed value expires by itself; 0: not known
	Created         int64
	MAC             []byte
	Changed         uint64
}

// Injection releases the variables of one run. For the references of the run, it releases the
// encrypted values, as ReadVersions does. For sealed values it records that they are opened. The
// command has an audit for each reference, then one for each sealed value.
type Injection struct {
	Vault, Pipeline string
	Refs            []Ref
	SealedValues    [][]byte // digests
}

// runner says which pipeline a workload runs. It grants nothing: the pipeline itself has to name
// the workload.
type runner struct {
	Vault, Name string
	Changed     uint64
}

// Limits of pipelines.
const (
	MaxPipelines          = 2000
	MaxPipelineIdentities = 64
	MaxPipelineVariables  = 512 // see CountsAt
	MaxPipelineKeys       = 16
	MaxPipelineSealed     = 256 << 10 // bytes of the sealed values of one pipeline
	MaxSealRevocations    = 4096      // of one pipeline
	MaxPipelineOffline    = 24 * 3600 // seconds
)

// ObjPipeline returns the key "pipeline/VAULT/NAME" of a pipeline.
func ObjPipeline(vault, name string) string { return "pipeline/" + vault + "/" + name }

// ObjRunner returns the name of the stored object that says which pipeline a principal runs.
func ObjRunner(principal string) string { return "runner/" + principal }

// ObjSealedValueRevocation names the revocation of a sealed value.
func ObjSealedValueRevocation(vault, pipeline string, digest []byte) string {
	return revocationPrefix(vault, pipeline) + hex.EncodeToString(digest)
}

func revocationPrefix(vault, pipeline string) string {
	return "sealrevocation/" + vault + "/" + pipeline + "/"
}

func (o *Pipeline) changed() uint64              { return o.Changed }
func (o *runner) changed() uint64                { return o.Changed }
func (o *SealedValueRevocation) changed() uint64 { return o.Changed }

// MACDomain implements MACed.
func (Pipeline) MACDomain() string { return "hizo/mac/pipeline/1" }

// MACBody implements MACed. It covers all grants and keys.
func (p Pipeline) MACBody() []byte {
	t := tuple(nil).text(p.Vault).text(p.Name).texts(p.Identities).number(uint64(len(p.Variables)))
	for _, v := range p.Variables {
		t = t.text(v.Name).text(v.Reference).bytes(v.SealedValue)
	}
	t = t.number(uint64(len(p.Keys)))
	for _, k := range p.Keys {
		t = t.bytes(k.ID).bytes(k.Salt).number(uint64(k.Generation)).number(uint64(k.Created)).number(uint64(k.Until))
	}
	return t.number(uint64(p.Offline))
}

// MACDomain implements MACed.
func (SealedValueRevocation) MACDomain() string { return "hizo/mac/sealrevocation/1" }

// MACBody implements MACed. It covers the whole revocation.
func (r SealedValueRevocation) MACBody() []byte {
	return tuple(nil).text(r.Vault).text(r.Pipeline).bytes(r.Digest).text(r.By).number(uint64(r.Expires))
}

// PipelineOf returns the pipeline that a principal runs.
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

// Pipeline returns a pipeline.
func (s *Store) Pipeline(vault, name string) (Pipeline, bool) {
	return read[Pipeline](s, ObjPipeline(vault, name))
}

// Pipelines lists at most limit pipelines of a vault, or with vault == "" of all vaults. They are
// in the order of VAULT/NAME and begin behind the one that after names.
func (s *Store) Pipelines(vault, after string, limit int) []Pipeline {
	prefix, from := "pipeline/", ""
	if vault != "" {
		prefix = ObjPipeline(vault, "")
	}
	if after != "" {
		from = max("pipeline/"+after+"\x00", prefix)
	}
	var out []Pipeline
	for _, o := range s.scan(prefix, from) {
		if len(out) == limit {
			break
		}
		out = append(out, *o.(*Pipeline))
	}
	return out
}

// SealedValueRevocations lists the revoked sealed values of a pipeline by digest.
func (s *Store) SealedValueRevocations(vault, pipeline string) []SealedValueRevocation {
	return list[SealedValueRevocation](s, revocationPrefix(vault, pipeline))
}

// Key returns the key with an id.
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
	i, found := slices.BinarySearchFunc(p.Variables, name, func(v PipelineVariable, n string) int { return strings.Compare(v.Name, n) })
	if !found {
		return PipelineVariable{}, false
	}
	return p.Variables[i], true
}
