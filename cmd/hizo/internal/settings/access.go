package settings

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cedar-policy/cedar-go"

	"github.com/hizo/hizo/api/client/policydiff"
	"github.com/hizo/hizo/api/name"
)

// findNewAccess fills in Access, Destinations and Incomplete. It errs on the side of listing too much: it
// ignores forbid policies, and counts any change of an issuer, binding, lease role or upstream as a gain.
func (p *Plan) findNewAccess(ctx context.Context) error {
	old, next := p.grants(p.have.Config), p.grants(p.next)
	for _, who := range keys(next) {
		for _, what := range keys(next[who]) {
			if old[who][what] == "" || p.changesServer(targetOf(what)) {
				p.gain("%s gets %s (pipeline %s)", who, what, next[who][what])
			}
		}
	}
	for _, n := range p.written["pipelines"] {
		p.findPipelineRisks(n, cmp.Or(p.have.Pipelines[n], &Pipeline{}), p.next.Pipelines[n])
	}
	for _, n := range p.written["issuers"] {
		p.gain("issuer %s is trusted to sign logins: %s", n, summarize(p.next.Issuers[n]))
	}
	for _, n := range keys(p.next.Bindings) {
		if b := p.next.Bindings[n]; p.writes(id{"bindings", n}) || p.writes(id{"issuers", b.Issuer}) {
			who := principal(n, b.Workload)
			gets := cmp.Or(strings.Join(append(keys(next[who]), p.have.roles[who]...), ", "), "nothing")
			p.gain("binding %s lets tokens log in as %s, which gets %s: %s", n, who, gets, summarize(b))
		}
	}
	for _, n := range p.written["vaults"] {
		old, next := cmp.Or(p.have.Vaults[n], &Vault{}).Shares, p.next.Vaults[n].Shares
		for _, resource := range keys(next) {
			for _, with := range without(next[resource], old[resource]) {
				p.gain("the SecurityEngineers of vault %s, and the jobs that they choose, get %s", with, resource)
			}
		}
	}
	wasManaged, wasFixed := p.have.writeRestrictions()
	managed, fixed := p.next.writeRestrictions()
	for _, n := range without(wasManaged, managed) {
		p.gain("the Writers of vault %s, if any, can change %s, which Hizo no longer manages", name.VaultOf(n), n)
	}
	for _, n := range without(wasFixed, union(fixed, managed)) {
		p.gain("the Writers of vault %s, if any, can add fields to %s", name.VaultOf(n), n)
	}
	p.findDestinations()
	p.findUnknowns()
	return p.findPolicyGains(ctx)
}

// writeRestrictions returns the secrets that a Writer cannot change, and those to which a Writer cannot add
// fields. It follows the guard in api/service/secret.
func (c *Config) writeRestrictions() (managed, fixedFields []string) {
	for n, r := range c.Rotations {
		managed = append(managed, n, cmp.Or(r.Options["admin"], n))
	}
	for _, r := range c.LeaseRoles {
		managed = append(managed, r.Admin)
	}
	for _, p := range c.Pipelines {
		for _, ref := range p.AllFields {
			fixedFields = append(fixedFields, targetOf(ref).name)
		}
	}
	return union(managed), union(fixedFields)
}

func (p *Plan) gain(format string, args ...any) { appendf(&p.Access, format, args...) }

func (p *Plan) send(format string, args ...any) { appendf(&p.Destinations, format, args...) }

// grants returns, for each principal and each thing that it gets, a pipeline that gives it.
func (p *Plan) grants(c *Config) map[string]map[string]string {
	all := map[string]map[string]string{}
	for _, n := range keys(c.Pipelines) {
		pipeline := c.Pipelines[n]
		gets := slices.Clone(pipeline.AllFields)
		for variable, text := range pipeline.Env {
			if text == encrypted {
				gets = append(gets, "the encrypted variable "+variable+" of "+n)
			}
			unshared := func(ref string) bool { return !c.reaches(name.VaultOf(n), ref) }
			gets = append(gets, slices.DeleteFunc(name.References(text), unshared)...)
		}
		for _, audience := range p.have.audiences[n] {
			gets = append(gets, "ID tokens of "+n+" for "+audience)
		}
		runners := slices.Clone(pipeline.Allow)
		for _, w := range pipeline.Identities {
			runners = append(runners, principal(n, w))
		}
		for _, who := range runners {
			if all[who] == nil {
				all[who] = map[string]string{}
			}
			for _, what := range gets {
				all[who][what] = n
			}
		}
	}
	return all
}

// changesServer reports whether the object is a lease role or an upstream whose settings are new.
func (p *Plan) changesServer(i id) bool {
	if u := p.next.Upstreams[i.name]; i.kind == "upstreams" && u != nil {
		return p.writes(i) || p.writes(id{"lease-roles", u.LeaseRole})
	}
	return i.kind == "lease-roles" && p.writes(i)
}

// findPipelineRisks lists the changes that expose a pipeline's values without a new reference or runner.
func (p *Plan) findPipelineRisks(n string, old, next *Pipeline) {
	if next.Offline.seconds() > old.Offline.seconds() {
		p.gain("the hosts that run pipeline %s can keep its values for %s, even after a revocation", n, next.Offline)
	}
	for _, variable := range keys(next.Env) {
		switch text := next.Env[variable]; {
		case text == old.Env[variable]:
		case name.ReservedVariable(variable):
			p.send("pipeline %s sets %s, which decides what code gets its values, to: %s", n, variable, text)
		case name.IsComposition(text): // its literal text can name a host
			p.send("pipeline %s puts values into %s: %s", n, variable, text)
		}
	}
}

// findDestinations lists each changed server with all its options, because any of them can redirect or
// expose a credential: a host, a URL, a command, a CA, a TLS mode or a statement.
func (p *Plan) findDestinations() {
	for _, n := range p.written["rotations"] {
		old, next := cmp.Or(p.have.Rotations[n], &Rotation{}), p.next.Rotations[n]
		if next.Target != old.Target || !maps.Equal(next.Options, old.Options) {
			p.send("rotation %s: %s", n, summarize(next))
		}
	}
	for _, n := range p.written["lease-roles"] {
		p.send("lease role %s: %s", n, summarize(p.next.LeaseRoles[n]))
	}
	for _, n := range keys(p.next.Upstreams) {
		if p.changesServer(id{"upstreams", n}) {
			p.send("upstream %s: %s", n, summarize(p.next.Upstreams[n]))
		}
	}
}

// summarize describes an object in one line. It omits keys and certificates, whose text is in the diff. All
// else is shown whole, so that padding cannot hide a host.
func summarize(object any) string {
	entries := flatten(object)
	for i, entry := range entries {
		key, text, _ := strings.Cut(entry, ": ")
		if slices.Contains([]string{"keys", "bundle", "ca", "options.ca"}, key) {
			entries[i] = fmt.Sprintf("%s: (%d bytes)", key, len(text))
		}
	}
	return strings.Join(entries, ", ")
}

// findUnknowns names what can give more access to the changed parts of the chain than the plan lists.
func (p *Plan) findUnknowns() {
	if !slices.ContainsFunc(append(chain, "workloads"), func(kind string) bool { return len(p.written[kind]) > 0 }) {
		return
	}
	if !p.have.global {
		appendf(&p.Incomplete, "you cannot read the policies, which may give more access to what changes here")
	}
	for _, n := range keys(p.next.Policies) {
		if len(p.next.Policies[n].statements(cedar.Permit)) > 0 {
			appendf(&p.Incomplete, "policy %s may give more access to what changes here", n)
		}
	}
	usable := slices.Concat(p.written["issuers"], p.written["lease-roles"], p.written["upstreams"])
	if len(usable) > 0 && (!p.have.global || len(without(p.have.vaults, keys(p.next.Vaults))) > 0) {
		appendf(&p.Incomplete, "vaults that these files do not list may use %s", strings.Join(usable, ", "))
	}
}

// findPolicyGains lists every statement that gives access, and asks the cluster whom it gives which secrets.
func (p *Plan) findPolicyGains(ctx context.Context) error {
	for _, n := range union(keys(p.have.Policies), keys(p.next.Policies)) {
		old, next := p.have.Policies[n], p.next.Policies[n]
		statements := widenings(old, next)
		if len(statements) == 0 {
			continue
		}
		for _, statement := range statements {
			verb := "adds"
			if slices.Contains(old.statements(cedar.Forbid), statement) {
				verb = "removes"
			}
			p.gain("policy %s %s: %s", n, verb, strings.NewReplacer("\n    ", " ", "\n", " ").Replace(statement))
		}
		draft := policydiff.Draft{Name: n, Text: cmp.Or(next, &Policy{}).Text}
		diff, err := policydiff.Compare(ctx, p.cl, draft, p.have.vaults)
		if err != nil {
			return fmt.Errorf("evaluate policy %s: %w", n, err)
		}
		for _, c := range diff.Changes {
			if c.Effect != policydiff.Loses {
				p.gain("%s can %s %s (policy %s)", c.Principal, c.Action, strings.Join(c.Secrets, ", "), n)
			}
		}
		appendf(&p.Incomplete, "policy %s was evaluated alone, for %s on today's secrets, and may affect "+
			"more principals, such as members of groups: read it", n, strings.Join(policydiff.Actions(), ", "))
	}
	return nil
}
