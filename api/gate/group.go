package gate

import (
	"net/url"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
)

// via precedes a group in an audit record's detail text. Do not change the text: audit logs
// contain it.
const via = "via "

// groupEscaper percent-encodes the characters that separate the parts of a detail text. Otherwise a
// group's name could change how the record is parsed, for example to hide that a value was
// released. The text "via=" is reserved for the node that has forwarded a record.
var groupEscaper = strings.NewReplacer("%", "%25", " ", "%20", ":", "%3A", ";", "%3B", "via=", "via%3D")

func viaGroup(group string) string { return via + groupEscaper.Replace(group) }

// GroupFromDetail returns the group, as "group/NAME", whose grant was used for the call in an audit
// record. It returns "" if the detail text names none.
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

// RunGroup returns "group/NAME" if CallerRun or MayRun has found that the caller may run the
// pipeline only as a member of a group. Otherwise it returns "".
func (a *Attempt) RunGroup() string { return a.runGroup }

// groupFor returns the group whose grant the caller needs for a subject, for the audit record. That
// is the group that may run the pipeline, or else the first one whose roles allow the action.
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

// allowsWithGroups reports whether the caller would be allowed a subject with only the given
// groups.
func (a *Attempt) allowsWithGroups(t *Subject, groups []string) bool {
	trial, caller := *a, *a.Caller
	caller.Groups, trial.Caller, trial.extraReads = groups, &caller, nil
	return a.gate.Allows(&trial, *t)
}

// runnerGroups returns those of the caller's groups that may run the pipeline in the request.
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
