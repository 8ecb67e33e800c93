package grant

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// This file expands wildcard references (hizo://VAULT/PATH#*) into one variable for each field of
// the secret. Field names are encrypted and can differ between versions, so they are validated
// after decryption, each time that a job runs.

// StoredName returns the key under which a pipeline stores a variable, normally the variable's
// name. For a wildcard reference (#*), the key is "*VAULT#PATH" with each '/' replaced by '#'. No
// valid variable name has that form.
func StoredName(variable, reference string) string {
	if ref, _ := name.ParseGrant(reference); ref.Field == name.AllFields {
		return name.AllFields + strings.ReplaceAll(ref.Resource.String(), "/", "#")
	}
	return variable
}

// DisplayName converts a StoredName to the name that clients and audit records use.
func DisplayName(stored string) string {
	if strings.HasPrefix(stored, name.AllFields) {
		return name.AllFields
	}
	return stored
}

// maxWarnings limits the warnings about skipped fields in one response.
const maxWarnings = 32

// FieldExpander expands the wildcard references (hizo://VAULT/PATH#*) of one pipeline run into
// variables.
type FieldExpander struct {
	run      *gate.Run
	expanded map[string]name.Resource // maps each variable name to the secret that it came from
}

// NewFieldExpander returns an expander for one run. The expander detects duplicate field names
// across calls to Expand.
func NewFieldExpander(run *gate.Run) *FieldExpander {
	return &FieldExpander{run: run, expanded: map[string]name.Resource{}}
}

// Expand returns one variable reference for each field of a secret. It skips fields that the
// pipeline already declares as variables. It also skips fields with reserved or invalid names, and
// adds a warning to `out`. Otherwise anyone who can write the secret could hijack or break the job
// by adding such a field.
//
// The errors fail every run until a user acts, so their reasons must not count as outages. If they
// did, an agent would keep serving its earlier values, and miss all later changes of the pipeline.
func (e *FieldExpander) Expand(
	all Reference, value map[string]secret.Bytes, out *hizov1.InjectResponse,
) (refs []Reference, err error) {
	for _, field := range slices.Sorted(maps.Keys(value)) {
		ref := Reference{Reference: all.Reference, Variable: field}
		ref.Field = field
		if _, named := e.run.Pipeline.Variable(field); named {
			continue
		}
		if why := skipReason(e.run.Name, ref.Reference); why != "" {
			if len(out.Warnings) < maxWarnings && !slices.Contains(References(&e.run.Pipeline), ref.String()) {
				out.Warnings = append(out.Warnings, why)
			}
			continue
		}
		if other, taken := e.expanded[field]; taken {
			return nil, apierror.Newf(hizov1.ReasonInvalid, "both %s and %s have the field %s: a SecurityEngineer chooses one with `hizo pipeline env set %s '%s=%s'`", other, ref.Resource, field, e.run.Name, field, ref.Reference)
		}
		if e.expanded[field] = ref.Resource; len(e.expanded) > fsm.MaxPipelineVariables {
			return nil, apierror.Newf(hizov1.ReasonTooLarge,
				"the references with #* of the pipeline %s give more than %d variables: ask a SecurityEngineer to remove some", e.run.Name, fsm.MaxPipelineVariables)
		}
		refs = append(refs, ref)
	}
	return refs, nil
}

// skipReason returns why a field cannot become a variable, or "".
func skipReason(pipeline string, ref name.Reference) string {
	if _, err := name.Variable(ref.Field); err != nil {
		return fmt.Sprintf("the field %s of %s is left out, because no variable can have this name: a SecurityEngineer gives it one with `hizo pipeline env set %s 'NAME=%s'`", ref.Field, ref.Resource, pipeline, ref)
	}
	if name.ReservedVariable(strings.ToUpper(ref.Field)) { // variable names are case-insensitive on Windows
		return fmt.Sprintf("the field %s of %s is left out, because this variable decides what runs: a SecurityEngineer allows it with `hizo pipeline env set %s --allow-reserved '%[1]s=%[4]s'`, or removes it with `hizo secret unset %[2]s %[1]s`", ref.Field, ref.Resource, pipeline, ref)
	}
	return ""
}
