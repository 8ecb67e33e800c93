package run

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/secretfile"
	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// envFiles holds the files given with --env-file. They are parsed twice. The first pass finds the
// secret references and encrypted variables to fetch. The second pass computes the remaining
// values. By then all values are known, so ${NAME} expands to exactly the value that the command
// receives as NAME.
//
// Only references that appear literally in a file are resolved. Text that comes from expanding
// ${NAME} is never treated as a reference, because an attacker may control that text.
type envFiles struct {
	paths, texts []string
	inherited    []string                         // environment that ${NAME} can use; has no credentials
	note         func(format string, args ...any) // prints the warnings; nil once they are printed
}

// unresolved is a placeholder for the value of a secret reference or an encrypted variable that has
// not been fetched. It contains a NUL byte, so no real environment variable can have this value.
const unresolved = "\x00unresolved"

func (f *envFiles) read(paths []string) error {
	for _, path := range paths {
		text, err := cli.ReadFile(path, dotenv.MaxFile)
		if err != nil {
			return fmt.Errorf("environment file: %w", err)
		}
		if err := (secretfile.Source{Path: path}).CheckFile(text); err != nil {
			return fmt.Errorf("environment file %s: %w", path, err)
		}
		f.paths, f.texts = append(f.paths, path), append(f.texts, string(text))
	}
	return nil
}

// parse parses all files in order, and returns their warnings. It calls resolve for each
// assignment, as described at dotenv.Parse.
func (f *envFiles) parse(
	env map[string]string, resolve func(path string, v dotenv.Variable) (string, error),
) (warnings []string, _ error) {
	for i, path := range f.paths {
		var resolved []string
		file, err := dotenv.Parse(f.texts[i], env, func(v dotenv.Variable) (string, error) {
			value, err := resolve(path, v)
			resolved = append(resolved, value)
			return value, err
		})
		if err != nil {
			return nil, fmt.Errorf("environment file %s: %w", path, err)
		}
		for k, v := range file.Variables {
			env[v.Name] = resolved[k]
		}
		for _, w := range file.Warnings {
			warnings = append(warnings, path+": "+w)
		}
	}
	return warnings, nil
}

// variables parses the env files before any value is fetched (the first pass). It returns one
// variable for each assignment.
func (f *envFiles) variables() (out []variable, _ error) {
	_, err := f.parse(dotenv.Environ(f.inherited), func(path string, v dotenv.Variable) (string, error) {
		out = append(out, variable{name: v.Name, assignment: len(out) + 1})
		switch {
		case !values.Wanted(v.Literal):
			out[len(out)-1].plain = v.Value
			return v.Value, secretfile.Source{Path: path}.CheckValue(v.Name, v.Value)
		case v.Err != nil:
			return "", v.Err
		case countReferences(v.Value) != countReferences(v.Literal):
			return "", errUnresolved(v.Name)
		}
		want, err := values.ParseWant(v.Name, v.Value)
		out[len(out)-1].want, out[len(out)-1].text = &want, v.Value
		return "", err
	})
	return out, err
}

// expand parses the env files again after the values have been fetched (the second pass). It adds
// the variables that contain no secret reference to cmd. `fetched` holds the fetched values as
// NAME=VALUE: those requested by flags, by the pipeline, and by references in the files.
func (f *envFiles) expand(cmd *child.Command, vars variables, fetched []string) error {
	if len(f.paths) == 0 {
		return nil
	}
	env, got := dotenv.Environ(f.inherited), dotenv.Environ(fetched)
	for key, value := range env {
		if values.Wanted(value) {
			env[key] = unresolved
		}
	}
	for key, value := range got {
		if v := vars.get(key); v.assignment == 0 || v.want == nil { // a file's reference counts from its line on
			env[key] = value
		}
	}
	assignment := 0
	warnings, err := f.parse(env, func(_ string, v dotenv.Variable) (string, error) {
		assignment++
		last, wanted := vars.get(v.Name), values.Wanted(v.Literal)
		switch {
		case last.assignment == 0: // a flag overrides the files
			return got[v.Name], nil
		case v.Err != nil:
			return "", v.Err
		case last.assignment != assignment && wanted:
			return unresolved, nil
		case last.assignment != assignment:
			return v.Value, nil
		case strings.Contains(v.Value, unresolved):
			return "", errUnresolved(v.Name)
		case last.want == nil && !wanted:
			return v.Value, addVariable(cmd, v.Name, []byte(v.Value))
		case last.text != v.Value:
			return "", fmt.Errorf("%s has a reference and also expands a value from the cluster: "+
				"write both as references in braces, or both as ${NAME}", v.Name)
		}
		return got[v.Name], nil
	})
	if err == nil && f.note != nil {
		for _, w := range warnings {
			f.note("warning: %s", w)
		}
		f.note = nil
	}
	return err
}

func countReferences(s string) int {
	return strings.Count(s, name.Scheme) + strings.Count(s, name.LeaseScheme) +
		strings.Count(s, name.ConnectScheme) + strings.Count(s, name.EncryptedPrefix)
}

func errUnresolved(variable string) error {
	return fmt.Errorf("%s expands a reference or an encrypted variable that is inherited or replaced later, "+
		"and so is not resolved: set it once, in the file", variable)
}

// warn warns of mistyped references, and if a file named .env holds references or encrypted variables.
// Some programs load that file over their environment, and then use its text as the values.
func (f *envFiles) warn(note func(format string, args ...any)) {
	reloaded := false
	for i, path := range f.paths {
		for _, warning := range mistypedReferences(path, f.texts[i]) {
			note("warning: %s", warning)
		}
		reloaded = reloaded || filepath.Base(path) == ".env" && values.Wanted(f.texts[i])
	}
	if reloaded {
		note("warning: Dagster and load_dotenv(override=True) replace the values with the references in .env: rename the file, for example to hizo.env")
	}
}

// mistypedReferences returns a warning for each line with a text such as hizo:/ml/db#password.
func mistypedReferences(path, text string) (warnings []string) {
	for i, line := range strings.Split(text, "\n") {
		if name.HasMistypedReference(line) {
			warnings = append(warnings, fmt.Sprintf(
				"%s:%d: this looks like a reference, but is kept as text: write hizo://VAULT/PATH#FIELD", path, i+1))
		}
	}
	return warnings
}
