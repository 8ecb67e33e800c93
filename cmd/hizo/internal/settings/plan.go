package settings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

// Plan is the difference between files and a cluster, and the calls that remove it.
type Plan struct {
	Cluster      string   `json:"cluster"`      // name and ID
	Hash         string   `json:"hash"`         // see Files.Hash
	Access       []string `json:"new_access"`   // who gains what; a forbid policy may still deny it
	Destinations []string `json:"destinations"` // where credentials are newly sent
	Incomplete   []string `json:"incomplete"`   // why Access may lack a gain
	Changes      []Change `json:"changes"`
	Missing      []string `json:"missing"`  // what must exist before the plan can be applied
	Unlisted     []string `json:"unlisted"` // objects that the files lack, and that stay
	Notes        []string `json:"notes"`
	Steps        []Step   `json:"-"`

	cl        *client.Client
	files     *Files
	have      *state
	next      *Config             // the state after the last step, including the objects that the files lack
	written   map[string][]string // the names of the created and updated objects, by kind
	recreated []string            // the objects that cannot be updated in place; see order
}

// Change is the difference in one object.
type Change struct {
	Action string   `json:"action"` // create, update or delete
	Kind   string   `json:"kind"`
	Name   string   `json:"name"`
	Diff   []string `json:"diff"` // lines that start with "- " or "+ "
}

// NewPlan compares files with the cluster, and changes nothing there. With prune, the plan also deletes the
// objects that the files lack, in the vaults that they list. It returns Files.Err if the files are invalid.
// It adapts files to the cluster, so load them again for another plan.
func NewPlan(ctx context.Context, cl *client.Client, files *Files, prune bool) (*Plan, error) {
	if err := files.Err(); err != nil {
		return nil, err
	}
	status, err := cl.Cluster().Status(ctx, &hizov1.StatusRequest{})
	if err != nil {
		return nil, err
	}
	p := &Plan{
		Cluster: strings.TrimSpace(status.GetClusterName() + " " + status.GetClusterId()), Hash: files.Hash,
		Access: []string{}, Destinations: []string{}, Incomplete: []string{}, Changes: []Change{}, Notes: []string{},
		Unlisted: []string{}, cl: cl, files: files, next: newConfig(), written: map[string][]string{},
	}
	if p.have, err = p.read(ctx); err != nil {
		return nil, err
	}
	p.keepClusterChoices()
	p.compare(prune)
	newVaults := without(keys(files.Vaults), p.have.vaults)
	const beyondTeam = "only a cluster-wide SecurityEngineer can apply them"
	switch {
	case p.have.global:
	case len(newVaults) > 0:
		return nil, fmt.Errorf("the files list the vault %s, in which you have no role: %s", newVaults[0], beyondTeam)
	case files.Policies != nil || !reflect.DeepEqual(p.have.Issuers, p.next.Issuers):
		return nil, errors.New("the files have policies or change an issuer: " + beyondTeam)
	}
	files.checkReferences(p.next, p.writes)
	if err := cmp.Or(p.checkTargets(ctx), files.Err()); err != nil {
		return nil, err
	}
	p.findMissing()
	p.findMisspelled(ctx)
	for _, n := range newVaults {
		add(p, "create vault "+n, cl.Vaults().CreateVault, &hizov1.CreateVaultRequest{Name: n})
	}
	if len(p.Missing) == 0 {
		p.order()
	}
	if len(p.recreated) > 0 && !prune {
		return nil, fmt.Errorf("to make these changes together safely, %s must be deleted and created again: "+
			"apply that change separately, or pass --prune", strings.Join(p.recreated, ", "))
	}
	return p, p.findNewAccess(ctx)
}

func (p *Plan) read(ctx context.Context) (*state, error) {
	return read(ctx, p.cl, func(vault string) bool { return p.files.Vaults[vault] != nil })
}

func (p *Plan) note(format string, args ...any) { appendf(&p.Notes, format, args...) }

func appendf(list *[]string, format string, args ...any) {
	*list = append(*list, fmt.Sprintf(format, args...))
}

// writes reports whether the plan creates or updates an object.
func (p *Plan) writes(i id) bool { return slices.Contains(p.written[i.kind], i.name) }

// keepClusterChoices copies to the files' objects what they must not undo, and what the cluster fills in.
func (p *Plan) keepClusterChoices() {
	p.have.omitDefaultAudience(p.files.Issuers)
	for _, n := range keys(p.files.Workloads) {
		if next, old := p.files.Workloads[n], p.have.Workloads[n]; old != nil && old.Disabled && !next.Disabled {
			next.Disabled = true
			p.note("workload %s stays disabled: `hizo workload enable %[1]s` enables it", n)
		}
	}
	for _, n := range keys(p.files.Pipelines) {
		next, old := p.files.Pipelines[n], cmp.Or(p.have.Pipelines[n], &Pipeline{})
		for _, who := range without(next.Allow, old.Allow) {
			if disabled, exists := p.have.users[who]; disabled {
				next.Allow = union(without(next.Allow, []string{who}))
				p.note("%s is disabled, and is not allowed to run %s", who, n)
			} else if user, isUser := strings.CutPrefix(who, "user/"); isUser && !exists && p.have.global {
				appendf(&p.Missing, "user %s: create it with `hizo user create %[1]s`", user)
			}
		}
	}
	for _, n := range keys(p.files.Rotations) {
		next, old := p.files.Rotations[n], cmp.Or(p.have.Rotations[n], &Rotation{})
		if old.Paused && !next.Paused {
			next.Paused = true
			p.note("rotation %s stays paused: `hizo rotation resume %[1]s` resumes it", n)
		}
		if old.Target == next.Target {
			next.complete(old, p.have.oneValue[n])
		}
	}
}

// compare fills in p.next, p.written and p.Changes.
func (p *Plan) compare(prune bool) {
	have, want := p.have.objects(), p.files.objects()
	for _, kind := range kinds {
		for _, n := range union(mapKeys(p.have.section(kind)), mapKeys(p.files.section(kind))) {
			i := id{kind, n}
			old, next := have[i], want[i]
			if next == nil {
				next = p.unlisted(i, old, prune)
			}
			p.next.section(kind).SetMapIndex(reflect.ValueOf(n), reflect.ValueOf(next))
			if reflect.DeepEqual(old, next) {
				continue
			}
			action := "update"
			if old == nil {
				action = "create"
			}
			if next == nil {
				action = "delete"
			} else {
				p.written[kind] = append(p.written[kind], n)
			}
			p.Changes = append(p.Changes, Change{action, i.noun(), n, diffLines(flatten(old), flatten(next))})
		}
	}
}

// unlisted returns what becomes of an object that the files lack, or nil if it is deleted.
func (p *Plan) unlisted(i id, old any, prune bool) any {
	unmanaged := clusterWide(i.kind) && p.files.section(i.kind).IsNil()
	switch {
	case unmanaged && (!prune || !p.have.global):
	case reflect.DeepEqual(old, &Secret{}), reflect.DeepEqual(old, &Workload{Disabled: true}): // nothing to prune
	case unmanaged:
		p.note("%v is kept, because the files have no section %s", i, i.kind)
	case !prune || i.kind == "secrets":
		p.Unlisted = append(p.Unlisted, i.String())
	case i.kind == "workloads": // a workload cannot be deleted
		return &Workload{Disabled: true}
	default:
		return nil
	}
	return old
}

// diffLines returns the entries that only a has, and then those that only b has. A text of several lines
// is shown whole, with the key on each line, because the meaning of a line depends on the others.
func diffLines(a, b []string) []string {
	lines := []string{}
	for i, entries := range [][]string{without(a, b), without(b, a)} {
		for _, entry := range entries {
			key, text, _ := strings.Cut(entry, ": ")
			for line := range strings.SplitSeq(strings.TrimSuffix(text, "\n"), "\n") {
				lines = append(lines, []string{"- ", "+ "}[i]+key+": "+line)
			}
		}
	}
	return lines
}

// findMissing lists the secrets, vaults and shares whose absence would make a step fail.
func (p *Plan) findMissing() {
	vaults := union(p.have.vaults, keys(p.next.Vaults))
	for _, r := range p.files.references {
		switch n := r.to.name; {
		case !p.writes(r.from):
		case r.to.kind == "secrets" && p.have.Secrets[n] == nil:
			appendf(&p.Missing, "secret %s: store it with `hizo secret put %[1]s FIELD`", n)
		case r.to.kind == "vaults" && p.have.global && !slices.Contains(vaults, n):
			appendf(&p.Missing, "vault %s: create it with `hizo vault create %[1]s`", n)
		}
	}
	for _, n := range p.written["pipelines"] {
		p.findMissingShares(n)
	}
	p.Missing = append([]string{}, union(p.Missing)...)
}

// findMissingShares lists the shares that a pipeline's new variables need from vaults that the files do not
// list. For the listed vaults, see checkPipelines.
func (p *Plan) findMissingShares(pipeline string) {
	old, vault := cmp.Or(p.have.Pipelines[pipeline], &Pipeline{}), name.VaultOf(pipeline)
	for variable, text := range p.next.Pipelines[pipeline].Env {
		for _, ref := range name.References(text) {
			resource, owner := sharedResource(ref)
			if text != old.Env[variable] && p.next.Vaults[owner] == nil && !isShared(p.have.received, ref, vault) {
				appendf(&p.Missing, "share of %s: ask a SecurityEngineer of %s for "+
					"`hizo vault share add %[1]s --with %[3]s`", resource, owner, vault)
			}
		}
	}
}

// findMisspelled notes names that the cluster accepts although they do not exist, because they may be
// created later: the secrets and fields of pipelines, and the workloads in policies.
func (p *Plan) findMisspelled(ctx context.Context) {
	fields := map[name.Resource][]string{}
	for _, n := range p.written["pipelines"] {
		for _, variable := range keys(p.next.Pipelines[n].Env) {
			for _, text := range name.References(p.next.Pipelines[n].Env[variable]) {
				ref, err := name.ParseReference(text)
				if err != nil || ref.Version != 0 || p.next.Vaults[ref.Vault] == nil {
					continue
				} else if p.have.Secrets[ref.Resource.String()] == nil {
					p.note("pipeline %s cannot run until you store the secret %s for %s", n, ref.Resource, variable)
					continue
				} else if fields[ref.Resource] == nil {
					got, _ := p.cl.Secrets().Fields(ctx,
						&hizov1.FieldsRequest{Refs: []*hizov1.FieldsRequest_Ref{{Vault: ref.Vault, Path: ref.Path}}})
					for _, f := range got.GetFields() {
						fields[ref.Resource] = append(fields[ref.Resource], f.GetName())
					}
				}
				if known := fields[ref.Resource]; known != nil && !slices.Contains(known, ref.Field) {
					p.note("pipeline %s cannot run, because %s lacks the field for %s: %s", n, ref.Resource, variable,
						suggest(ref.Field, known, "add it"))
				}
			}
		}
	}
	for _, n := range p.written["policies"] {
		list, _ := policy.Statements(policy.Source{Name: n, Text: p.next.Policies[n].Text})
		for _, s := range list {
			for _, named := range s.Names {
				w, ok := strings.CutPrefix(named, "workload/")
				if ok && p.next.Vaults[name.VaultOf(w)] != nil && p.next.Workloads[w] == nil {
					p.note("policy %s names the unknown workload %s: %s", n, w, suggest(w, keys(p.next.Workloads), "add it"))
				}
			}
		}
	}
}
