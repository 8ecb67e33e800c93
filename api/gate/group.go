package gate

import (
	"net/url"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
)

// `via` is the prefix that marks a group name in the detail text of an audit record. Do not change
// its value, because existing audit logs contain it.
const via = "via "

// groupEscaper percent-encodes the separator characters in a group name, for use in the detail text
// of an audit record. Otherwise a crafted group name could change how the record is parsed, for
// example to hide that a secret value was disclosed. It also escapes "via=", which marks the node
// that forwarded a record.
var groupEscaper = strings.NewReplacer("%", "%25", " ", "%20", ":", "%3A", ";", "%3B", "via=", "via%3D")

func viaGroup(group string) string { return via + groupEscaper.Replace(group) }

// GroupFromDetail parses the detail text of an audit record, and returns the group ("group/NAME")
// through which the caller was authorized. It returns "" if the text names no group.
func GroupFromDetail(detail string) string {
	if pipeline := PipelineFromDetail(detail); pipeline != "" {
		detail = strings.TrimPrefix(detail, asPipeline+pipeline+" ")
	}
	rest, ok := strings.CutPrefix(detail, via)
	if !ok || !strings.HasPrefix(rest, "group/") {
		return ""
	}
	group, _ := url.PathUnescape(rest[:strings.IndexAny(rest+":", ":; ")]) // "" if malformed
	return group
}

// RunGroup returns the group ("group/NAME") through which the caller may run the pipeline, as
// determined by an earlier call to CallerRun or MayRun. It returns "" if the permission does not
// depend on group membership.
func (a *Attempt) RunGroup() string { return a.runGroup }

// groupFor returns the group through which the caller is authorized for t, for the audit record. If
// the caller may run the pipeline only through a group, groupFor returns that group. Otherwise it
// returns the first group whose roles allow the action, or "" if the caller needs no group.
func (a *Attempt) groupFor(t *Subject) string {
	if a.runGroup != "" || len(a.Caller.Groups) == 0 {
		return a.runGroup
	}
	vaults := []string{t.Resource.Vault()}
	if t.Resource.IsAnyVault() {
		vaults = a.vaultsWithRoles(a.Caller)
	}
	var groups []string
	for _, vault := range vaults {
		bindings, _ := a.bindingsIn(a.Caller, vault) // authorization has reported any error
		for _, b := range bindings {
			if group, ok := strings.CutPrefix(b.Principal, "group/"); ok && !slices.Contains(groups, group) {
				groups = append(groups, group)
			}
		}
	}
	if len(groups) == 0 || a.allowsWithGroups(t, nil) {
		return ""
	}
	for i, group := range groups {
		if a.allowsWithGroups(t, groups[:i+1]) {
			return "group/" + group
		}
	}
	return ""
}

// allowsWithGroups reports whether the action in t would be allowed if the caller belonged to only
// the given groups.
func (a *Attempt) allowsWithGroups(t *Subject, groups []string) bool {
	trial, caller := *a, *a.Caller
	caller.Groups, trial.Caller, trial.extraReads = groups, &caller, nil
	return a.gate.Allows(&trial, *t)
}

// runnerGroups returns the caller's groups that are allowed to run the pipeline that the request
// names.
func (a *Attempt) runnerGroups() (groups []string) {
	if len(a.Caller.Groups) == 0 {
		return nil
	}
	n, _ := name.ParsePipeline(a.named) // an invalid name matches no pipeline
	for _, group := range a.Caller.Groups {
		if _, ok := a.Store.PipelineUser(n.Vault, n.Name, "group/"+group); ok {
			groups = append(groups, group)
		}
	}
	return groups
}
