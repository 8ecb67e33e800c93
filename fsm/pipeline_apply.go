package fsm

import (
	"slices"
	"strings"
)

// valid checks everything that does not depend on the state.
func (p *Pipeline) valid() bool {
	if !isSegment(p.Vault) || !isSegment(p.Name) || len(p.Identities) > MaxPipelineIdentities ||
		p.Offline > MaxPipelineOffline || len(p.Variables) > MaxPipelineVariables || len(p.Keys) == 0 || len(p.Keys) > MaxPipelineKeys {
		return false
	}
	for i, id := range p.Identities {
		if !isPrincipal(id) || !strings.HasPrefix(id, "workload/") || i > 0 && p.Identities[i-1] >= id {
			return false
		}
	}
	sealed := 0
	for i := range p.Variables {
		v := &p.Variables[i]
		if sealed += len(v.SealedValue); !isSegment(v.Name) || v.Reference != "" && (len(v.SealedValue) > 0 || !isPath(v.Reference)) ||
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
	return sealed <= MaxPipelineSealed
}

func (b *PipelinePut) apply(t *tx) outcome {
	p := b.Pipeline
	if !p.valid() || len(p.Variables) > MaxPipelineVariables {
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
			return reject(CodeExists) // a workload runs one pipeline at most
		}
	}
	p.Created, p.Changed = have.Created, t.index
	t.put(name, &p)
	t.emit(Event{Kind: EventPipelineChanged, Vault: p.Vault, Path: p.Name})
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
	for name := range t.scan(ObjPipelineUser(b.Vault, b.Name, "")) {
		t.del(name)
	}
	t.revokeLeases(LeasesOfPipeline, b.Vault+"/"+b.Name)
	for name, o := range t.scan(revocationPrefix(b.Vault, b.Name)) {
		if r := o.(*SealedValueRevocation); r.Expires != 0 {
			t.clearExpiry(r.Expires, name)
		}
		t.del(name)
	}
	if name := ObjIDAudiences(b.Vault, b.Name); t.lookup(name) != nil {
		t.del(name)
	}
	t.del(ObjPipeline(b.Vault, b.Name))
	t.del(objPipelineMark(b.Vault, b.Name))
	t.emit(Event{Kind: EventPipelineChanged, Vault: b.Vault, Path: b.Name})
	return done()
}

// apply revokes a sealed value permanently. If its sender still needs it, the sender seals it
// again.
func (b *SealedValueRevocation) apply(t *tx) outcome {
	if len(b.Digest) != 32 || b.Expires < 0 || b.By == "" {
		return reject(CodeInvalid)
	}
	if t.lookup(ObjPipeline(b.Vault, b.Pipeline)) == nil {
		return reject(CodeNotFound)
	}
	name := ObjSealedValueRevocation(b.Vault, b.Pipeline, b.Digest)
	if t.lookup(name) != nil {
		return reject(CodeExists)
	}
	if b.Expires != 0 && b.Expires <= t.time {
		return reject(CodeExpired)
	}
	if len(all[SealedValueRevocation](t, revocationPrefix(b.Vault, b.Pipeline))) >= MaxSealRevocations {
		return reject(CodeLimit)
	}
	r := *b
	r.Created, r.Changed = t.time, t.index
	t.put(name, &r)
	if r.Expires != 0 {
		t.setExpiry(r.Expires, name)
	}
	return done()
}

// apply releases all variables or none.
func (b *Injection) apply(t *tx) outcome {
	n := len(b.Refs) + len(b.SealedValues)
	if n == 0 || n > MaxRefs || len(t.cmd.Audits) != n {
		return reject(CodeInvalid)
	}
	codes := make([]Code, n)
	for i := range codes {
		codes[i] = CodeOK
	}
	pipeline := t.lookup(ObjPipeline(b.Vault, b.Pipeline)) != nil
	for i, digest := range b.SealedValues {
		switch {
		case !pipeline:
			codes[len(b.Refs)+i] = CodeNotFound
		case t.lookup(ObjSealedValueRevocation(b.Vault, b.Pipeline, digest)) != nil:
			codes[len(b.Refs)+i] = CodeDenied
		}
	}
	return t.release(b.Refs, codes, t.resolve)
}
