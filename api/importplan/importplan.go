// Package importplan decides what the import of a file changes in a secret and in a pipeline. The CLI
// and the web UI show the plan, and then apply it. Only names are used, never values.
package importplan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

// Action is what an import does to a field.
type Action string

// Values of Action.
const (
	Add  Action = "add"  // only the file has the field
	Set  Action = "set"  // the file and the secret have the field
	Keep Action = "keep" // only the secret has the field
	Drop Action = "drop" // only the secret has the field, and it is removed
)

// Field is a field of the file or of the secret.
type Field struct {
	Name   string
	Action Action
}

// Fields returns the fields of a file and of a secret, sorted by name. If replace is true, the fields
// that the file lacks are dropped.
func Fields(file, stored []string, replace bool) (fields []Field) {
	for _, field := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(file, stored)))) {
		action := Add
		switch given := slices.Contains(file, field); {
		case !given && replace:
			action = Drop
		case !given:
			action = Keep
		case slices.Contains(stored, field):
			action = Set
		}
		fields = append(fields, Field{field, action})
	}
	return fields
}

// Grant describes imported fields that a pipeline should get as variables.
type Grant struct {
	Secret name.Resource
	Fields []string // the fields that the import stores
	Before []string // the fields that the secret had before the import
	// Composed holds further variables, whose text contains references, by name.
	Composed map[string]string

	Pipeline name.PipelineName
	Current  *hizov1.Pipeline // nil if the pipeline does not exist yet
	Named    bool             // the user has named the pipeline
}

// Variables is the change to a pipeline's variables.
type Variables struct {
	Set     []*hizov1.PipelineVariable
	Skipped []Skipped
	// Withheld lists the fields that are not granted only because Grant.Named is false.
	Withheld []string
}

// Skipped is a field that the pipeline does not get.
type Skipped struct {
	Field   string
	Warning string // names the field, the cause and, in backquotes, a command that grants it
}

// Plan never changes an existing variable, except to replace the reference to a field by its text in
// Composed.
//
// If the pipeline is in use or already has variables, it may lack some of the secret's earlier fields
// on purpose. Such a field is granted only if the file contains it and the user has named the
// pipeline.
func (g Grant) Plan() (v Variables) {
	prefix := name.Scheme + g.Secret.String() + "#"
	declared, all := map[string]string{}, false
	wide := "" // the pipeline's wildcard reference (all fields of a secret), if any
	for _, have := range g.Current.GetVariables() {
		declared[have.GetName()] = cmp.Or(have.GetReference(), "encrypted")
		if name.IsAllFields(have.GetReference()) {
			wide, all = have.GetReference(), all || have.GetReference() == prefix+"*"
		}
	}
	unused := len(g.Current.GetIdentities())+len(g.Current.GetUsers()) == 0
	if len(declared) == 0 && len(g.Fields) > 0 && (len(g.Before) == 0 || unused) {
		v.Set, all = append(v.Set, &hizov1.PipelineVariable{Name: name.AllFields, Reference: prefix + "*"}), true
	}
	fields := slices.AppendSeq(slices.Clone(g.Fields), maps.Keys(g.Composed))
	for _, field := range slices.Sorted(slices.Values(fields)) {
		_, invalid := name.Variable(field)
		text := cmp.Or(g.Composed[field], prefix+field)
		skip := func(format string, args ...any) {
			v.Skipped = append(v.Skipped, Skipped{field, fmt.Sprintf(format, args...)})
		}
		switch old := declared[field]; {
		case old == text:
		case g.Composed[field] != "" && (old == prefix+field || old == "" && all):
			v.Set = append(v.Set, &hizov1.PipelineVariable{Name: field, Reference: text})
		case old != "":
			skip("the variable %s of %s stays %s", field, g.Pipeline, old)
		case invalid != nil:
			skip("runs do not get %s, which is not a valid variable name: "+
				"`hizo pipeline env set %s NAME=%s` gives it one", field, g.Pipeline, prefix+field)
		// Do not grant reserved names such as PATH. Wildcard references skip these names too.
		case name.ReservedVariable(strings.ToUpper(field)):
			skip("runs do not get %s, which controls which code runs: "+
				"`hizo pipeline env set %s %[1]s=%[3]s --allow-reserved` allows it", field, g.Pipeline, prefix+field)
		case all:
		case wide != "":
			skip("%s is not granted, because it could replace a value of %s: "+
				"`hizo pipeline env set %s %[1]s=%[4]s` grants it", field, wide, g.Pipeline, text)
		case !g.Named && slices.Contains(g.Before, field):
			v.Withheld = append(v.Withheld, field)
		default:
			v.Set = append(v.Set, &hizov1.PipelineVariable{Name: field, Reference: text})
		}
	}
	return v
}
