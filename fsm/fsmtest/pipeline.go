package fsmtest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/fsm"
)

// Pipeline returns a pipeline that has one encryption key and may be run by the named workloads.
func Pipeline(vault, name string, workloads ...string) fsm.Pipeline {
	p := fsm.Pipeline{
		Vault: vault, Name: name, MAC: []byte("mac"),
		Keys: []fsm.PipelineKey{{ID: HashOf(vault + name)[:16], Salt: HashOf("salt")[:16], Generation: 1}},
	}
	for _, w := range workloads {
		p.Identities = append(p.Identities, fsm.ObjWorkload(w))
	}
	slices.Sort(p.Identities)
	return p
}

// pipeline returns a random pipeline command.
func (r *Random) pipeline(who string) fsm.Command {
	vault, name := r.name("v", 3), r.name("job", 3)
	where := vault + "/" + name
	have, exists := r.store.Pipeline(vault, name)
	switch r.rng.IntN(14) {
	case 12, 13:
		user := fsm.PipelineUser{Vault: vault, Pipeline: name, Principal: who, MAC: []byte("mac")}
		if r.Index%3 == 0 {
			user.Principal = "group/g"
		}
		return r.Command(who, "pipeline.grant", where, &fsm.PipelineUsersSet{
			Users: []fsm.PipelineUser{user}, Remove: r.rng.IntN(3) == 0,
		})
	case 0:
		return r.Command(who, "pipeline.delete", where, &fsm.PipelineDelete{Vault: vault, Name: name})
	case 1, 2, 3:
		body := fsm.EncryptedVariableRevocation{
			Vault: vault, Pipeline: name, ID: HashOf(r.name("variable", 9)), By: who, MAC: []byte("mac"),
		}
		if r.rng.IntN(3) > 0 {
			body.Expires = r.expires()
		}
		return r.Command(who, "pipeline.revoke-encrypted", where, &body)
	case 4, 5, 6:
		body := fsm.Injection{Vault: vault, Pipeline: name}
		for range r.rng.IntN(3) {
			body.Refs = append(body.Refs, fsm.Ref{Vault: r.name("v", 3), Path: r.name("p", 5)})
		}
		for range r.rng.IntN(3) {
			body.EncryptedVariables = append(body.EncryptedVariables, HashOf(r.name("variable", 9)))
		}
		c := r.Command(who, "open", where, &body)
		if len(body.EncryptedVariables) < 2 {
			c.Body = &fsm.Delivery{
				Injection: body, Lifetime: r.rng.Int64N(2) * 1000, Consumer: r.rng.IntN(4) == 0,
				Requester: &fsm.Requester{Login: fsm.Token{Principal: c.Principal}},
			}
		}
		for len(c.Audits) < len(body.Refs)+len(body.EncryptedVariables) {
			c.Audits = append(c.Audits, c.Audits[0])
		}
		return c
	}
	next := Pipeline(vault, name)
	next.Offline = uint32(r.rng.IntN(3)) * fsm.MaxPipelineOffline / 2
	for n := range 3 {
		if r.rng.IntN(3) == 0 && strings.HasPrefix(workloads[n], vault) {
			next.Identities = append(next.Identities, fsm.ObjWorkload(workloads[n]))
		}
		switch v := (fsm.PipelineVariable{Name: fmt.Sprintf("V%d", n)}); r.rng.IntN(4) {
		case 0:
			v.Reference = "hizo://" + vault + "/" + r.name("p", 5) + "#f"
			next.Variables = append(next.Variables, v)
		case 1:
			v.Encrypted = HashOf(r.name("variable", 9))
			next.Variables = append(next.Variables, v)
		case 2:
			next.Variables = append(next.Variables, v)
		}
	}
	if exists && r.rng.IntN(3) == 0 && len(have.Keys) < fsm.MaxPipelineKeys+1 {
		next.Keys = append(slices.Clone(have.Keys), next.Keys...)
		next.Keys[len(have.Keys)-1].Until = r.expires()
	}
	c := r.Command(who, "pipeline.set", where, &fsm.PipelinePut{Pipeline: next, Create: !exists})
	if r.rng.IntN(2) == 0 {
		c.Reads = append(c.Reads, fsm.Read{Object: fsm.ObjPipeline(vault, name), Index: have.Changed})
	}
	return c
}
