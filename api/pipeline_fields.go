package api

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// This file has the references to all fields of a secret, hizo://VAULT/PATH#*. The names of fields are encrypted with their values,
// and each version may have others. So the names are checked at every run, after the release.

// storedName is the name under which a pipeline stores a reference to all fields, one for each secret: "*VAULT#PATH", with '#' for
// every '/'. No variable can have this name. For any other reference it returns variable.
func storedName(variable, reference string) string {
	if ref, _ := name.ParseGrant(reference); ref.Field == name.AllFields {
		return name.AllFields + strings.ReplaceAll(ref.Resource.String(), "/", "#")
	}
	return variable
}

// shownName is the name of a stored variable as clients and audit records have it.
func shownName(stored string) string {
	if strings.HasPrefix(stored, name.AllFields) {
		return name.AllFields
	}
	return stored
}

// maxWarnings bounds the fields that one answer names as left out.
const maxWarnings = 32

// expand returns a reference for each field that becomes a variable. A variable that the pipeline names wins over a field. A field
// with a reserved or impossible name is left out with a warning, so that storing it neither controls nor stops the runs.
func (in *injection) expand(all reference, value map[string]secret.Bytes, out *hizov1.InjectResponse) (refs []reference, err error) {
	for _, field := range slices.Sorted(maps.Keys(value)) {
		ref := reference{Reference: all.Reference, variable: field}
		ref.Field = field
		if _, named := in.Pipeline.Variable(field); named {
			continue
		}
		if why := leftOut(in.Name, ref.Reference); why != "" {
			if len(out.Warnings) < maxWarnings && !slices.Contains(referencesOf(&in.Pipeline), ref.String()) {
				out.Warnings = append(out.Warnings, why)
			}
			continue
		}
		if other, taken := in.expanded[field]; taken {
			return nil, apierror.Conflict("both %s and %s have the field %s: a SecurityEngineer chooses one with `hizo pipeline env set %s '%s=%s'`", other, ref.Resource, field, in.Name, field, ref.Reference)
		}
		if in.expanded[field] = ref.Resource; len(in.expanded) > fsm.MaxPipelineVariables {
			return nil, apierror.Newf(hizov1.ReasonLimit, "the references with #* of the pipeline %s give more than %d variables: ask a SecurityEngineer to remove some", in.Name, fsm.MaxPipelineVariables)
		}
		refs = append(refs, ref)
	}
	return refs, nil
}

// leftOut says why a field does not become a variable, or returns "".
func leftOut(pipeline string, ref name.Reference) string {
	if _, err := name.Variable(ref.Field); err != nil {
		return fmt.Sprintf("the field %s of %s is left out, because no variable can have this name: a SecurityEngineer gives it one with `hizo pipeline env set %s 'NAME=%s'`", ref.Field, ref.Resource, pipeline, ref)
	}
	if name.ReservedVariable(strings.ToUpper(ref.Field)) { // Windows ignores the case
		return fmt.Sprintf("the field %s of %s is left out, because this variable decides what runs: a SecurityEngineer allows it with `hizo pipeline env set %s --allow-reserved '%[1]s=%[4]s'`", ref.Field, ref.Resource, pipeline, ref)
	}
	return ""
}
