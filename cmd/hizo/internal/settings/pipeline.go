package settings

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Pipeline says who runs a job, and which variables it gets.
type Pipeline struct {
	Identities    []string          `yaml:"identities" help:"Workloads of the same vault that run the pipeline."`
	Allow         []string          `yaml:"allow" help:"Who else runs it: user/NAME or group/NAME."`
	Env           map[string]string `yaml:"env" help:"Variables: a reference, a template with references, or the word encrypted."`
	AllFields     []string          `yaml:"all-fields" help:"References hizo://VAULT/PATH#*, whose fields all become variables."`
	AllowReserved bool              `yaml:"allow-reserved" help:"Allow references to set PATH, LD_* and similar variables."`
	Offline       Duration          `yaml:"offline" default:"0s" help:"How long an agent can cache the values on disk."`
}

// encrypted is the value in Pipeline.Env of an encrypted variable, whose ciphertext is not managed.
const encrypted = "encrypted"

func (p *Pipeline) check(c checker) {
	for _, w := range p.Identities {
		c.referToWorkload(w, "identities", w)
	}
	for _, text := range p.Allow {
		who, err := name.ParseGrantee(text)
		c.require(err == nil && who.String() == text && (who.Kind == name.KindUser || who.Kind == name.KindGroup),
			"expected user/NAME or group/NAME: workloads belong under identities", "allow", text)
	}
	seen := map[string]bool{}
	for _, text := range p.AllFields {
		ref, err := name.ParseGrant(text)
		c.require(err == nil && ref.Field == name.AllFields && ref.Vault == name.VaultOf(c.name) && !seen[ref.Path],
			"expected hizo://VAULT/PATH#*, once for each secret, in the pipeline's vault", "all-fields", text)
		seen[ref.Path] = true
	}
	for variable, text := range p.Env {
		c.report(cmp.Or(errorOf(name.Variable(variable)), checkVariable(text)), "env", variable)
		c.require(!name.ReservedVariable(variable) || p.AllowReserved && text != encrypted,
			"this variable decides which code runs: rename it, or use a reference and allow-reserved", "env", variable)
		for _, ref := range name.References(text) {
			to := targetOf(ref)
			if c.refer(id{"vaults", name.VaultOf(to.name)}, "env", variable); to.kind != "secrets" {
				c.refer(to, "env", variable) // only a secret can be stored later
			}
		}
	}
	c.require(p.Offline.seconds() <= day, "expected at most 24h", "offline")
	p.AllowReserved = slices.ContainsFunc(keys(p.Env), name.ReservedVariable)
}

func checkVariable(text string) error {
	switch {
	case text == encrypted:
		return nil
	case name.IsComposition(text):
		return errorOf(name.ParseComposition(text))
	case name.IsConnectReference(text):
		return errorOf(name.ParseConnectReference(text))
	case name.IsLeaseReference(text):
		return errorOf(name.ParseLeaseReference(text))
	case name.IsAllFields(text):
		return errors.New("a reference with #* has no variable name: list it under all-fields")
	case name.IsReference(text):
		return errorOf(name.ParseReference(text))
	}
	return errors.New("expected hizo://VAULT/PATH#FIELD or the word encrypted: store values with `hizo secret put`")
}

// checkPipelines is the part of checkReferences that finds missing shares, and workloads with two pipelines.
func (f *Files) checkPipelines(next *Config, changed func(id) bool) {
	runs := map[string][]string{}
	for n, p := range next.Pipelines {
		for _, w := range p.Identities {
			runs[principal(n, w)] = append(runs[principal(n, w)], n)
		}
	}
	for n, p := range f.Pipelines {
		c := checker{f, id{"pipelines", n}}
		for _, w := range p.Identities {
			c.require(len(runs[principal(n, w)]) == 1, "a workload runs one pipeline: keep it in only one of "+
				strings.Join(union(runs[principal(n, w)]), ", "), "identities", w)
		}
		for variable, text := range p.Env {
			for _, ref := range name.References(text) {
				c.require(!changed(c.id) || next.reaches(name.VaultOf(n), ref),
					"this is in another vault: add it to that vault's shares", "env", variable)
			}
		}
	}
}

// principal returns the full name of a workload in the vault of an object.
func principal(object, workload string) string {
	return "workload/" + name.VaultOf(object) + "/" + workload
}

func (s *state) readPipelines(ctx context.Context, vault string) error {
	list, err := cli.ListAllPipelines(ctx, s.cl, vault)
	for _, item := range list.GetItems() {
		in, err := s.cl.Pipelines().GetPipeline(ctx, &hizov1.GetPipelineRequest{Vault: vault, Name: item.GetName()})
		if err != nil {
			return err
		}
		p := &Pipeline{Allow: in.GetUsers(), Env: map[string]string{}, Offline: duration(int64(in.GetOfflineSeconds()))}
		for _, w := range in.GetIdentities() {
			p.Identities = append(p.Identities, strings.TrimPrefix(w, "workload/"+vault+"/"))
		}
		for _, v := range in.GetVariables() {
			if v.GetName() == name.AllFields {
				p.AllFields = append(p.AllFields, v.GetReference())
			} else {
				p.Env[v.GetName()] = cmp.Or(v.GetReference(), encrypted)
			}
		}
		p.AllowReserved = slices.ContainsFunc(keys(p.Env), name.ReservedVariable)
		s.Pipelines[vault+"/"+in.GetName()], s.audiences[vault+"/"+in.GetName()] = p, keys(in.GetAudiences())
	}
	return err
}

// interimPipeline keeps what both have, and the changed variables if they can be replaced in place.
func (p *Plan) interimPipeline(_ string, old, next *Pipeline) *Pipeline {
	if old == nil || next == nil {
		return nil
	}
	kept := &Pipeline{
		Identities: intersection(old.Identities, next.Identities), Allow: intersection(old.Allow, next.Allow),
		AllFields: intersection(old.AllFields, next.AllFields), Env: maps.Clone(old.Env),
		Offline: duration(min(old.Offline.seconds(), next.Offline.seconds())),
	}
	maps.DeleteFunc(kept.Env, func(variable, text string) bool {
		return next.Env[variable] == "" || next.Env[variable] != text && !p.inPlace("pipelines")
	})
	return kept
}

// writePipeline sets the variables before it adds runners, who must not get a variable's old value.
func (p *Plan) writePipeline(n string, old, next *Pipeline) {
	vault, short, _ := strings.Cut(n, "/")
	calls := p.cl.Pipelines()
	if next == nil {
		if slices.Contains(slices.Collect(maps.Values(old.Env)), encrypted) {
			p.note("the encrypted variables of pipeline %s can never be decrypted again", n)
		}
		add(p, "delete pipeline "+n, calls.DeletePipeline, &hizov1.DeletePipelineRequest{Vault: vault, Name: short})
		return
	} else if old == nil {
		old = &Pipeline{}
		add(p, "create pipeline "+n, calls.CreatePipeline, &hizov1.CreatePipelineRequest{Vault: vault, Name: short})
	}
	req := &hizov1.SetVariablesRequest{
		Vault: vault, Name: short, AllowReserved: next.AllowReserved,
		Unset: append(without(old.AllFields, next.AllFields), without(keys(old.Env), keys(next.Env))...),
	}
	for _, ref := range without(next.AllFields, old.AllFields) {
		req.Set = append(req.Set, &hizov1.PipelineVariable{Name: name.AllFields, Reference: ref})
	}
	for _, variable := range keys(next.Env) {
		if text := next.Env[variable]; text != old.Env[variable] {
			if text == encrypted {
				text = ""
			}
			req.Set = append(req.Set, &hizov1.PipelineVariable{Name: variable, Reference: text})
		}
	}
	if len(req.Set)+len(req.Unset) > 0 {
		add(p, "change the variables of pipeline "+n, calls.SetVariables, req)
	}
	if !slices.Equal(old.Identities, next.Identities) {
		add(p, "change the identities of pipeline "+n, calls.SetIdentities, &hizov1.SetIdentitiesRequest{
			Vault: vault, Name: short,
			Add: without(next.Identities, old.Identities), Remove: without(old.Identities, next.Identities),
		})
	}
	if users := without(old.Allow, next.Allow); len(users) > 0 {
		add(p, "remove "+strings.Join(users, ", ")+" from pipeline "+n, calls.SetUsers,
			&hizov1.SetUsersRequest{Vault: vault, Name: short, Users: users, Remove: true})
	}
	if users := without(next.Allow, old.Allow); len(users) > 0 {
		add(p, "add "+strings.Join(users, ", ")+" to pipeline "+n, calls.SetUsers,
			&hizov1.SetUsersRequest{Vault: vault, Name: short, Users: users})
	}
	if seconds := next.Offline.seconds(); seconds != old.Offline.seconds() {
		add(p, "set the offline time of pipeline "+n, calls.SetOffline,
			&hizov1.SetOfflineRequest{Vault: vault, Name: short, Seconds: uint32(seconds)})
	}
}
