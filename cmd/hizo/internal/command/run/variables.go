package run

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// delivery is how a variable's value reaches the command.
type delivery int

const (
	asVariable   delivery = iota
	asFile                // the variable holds the path of an in-memory file
	asDescriptor          // the variable holds the /proc path of an anonymous in-memory file
)

// variable is a variable of the command's environment.
type variable struct {
	name  string
	plain string       // literal value if `want` is nil; for a file, without the values from the cluster
	want  *values.Want // secret, lease or encrypted variable to fetch
	as    delivery

	assignment int    // position among the assignments of all env files, from 1; 0 if not from a file
	text       string // the assignment's value from which `want` was parsed
}

// isLiteral reports whether an env file sets the variable to a value that is not from the cluster.
func (v variable) isLiteral() bool { return v.assignment > 0 && v.want == nil }

// variables holds at most one variable of each name.
type variables []variable

// get returns the variable with this name, or the zero value.
func (all variables) get(name string) variable {
	if i := slices.IndexFunc(all, func(v variable) bool { return v.name == name }); i >= 0 {
		return all[i]
	}
	return variable{}
}

func (all variables) has(name string) bool { return all.get(name).name != "" }

// checkReserved returns an error if a variable needs --allow-reserved, and that flag is not set.
func (c *Cmd) checkReserved(variable string) error {
	if !c.AllowReserved && name.ReservedVariable(variable) {
		return fmt.Errorf("the variable %s controls which code runs: use another name, or allow it with --allow-reserved",
			variable)
	}
	return nil
}

// variables collects the command's variables from the environment, files and flags, in increasing
// order of precedence.
func (c *Cmd) variables(environ []string, files *envFiles) (out variables, _ error) {
	set := func(v variable) {
		out = append(slices.DeleteFunc(out, func(old variable) bool { return old.name == v.name }), v)
	}
	if c.Pristine {
		environ = nil
	}
	encrypted, err := fromEnvironment(environ)
	if err != nil {
		return nil, err
	}
	assigned, err := files.variables()
	if err != nil {
		return nil, err
	}
	for _, v := range slices.Concat(encrypted, assigned) {
		set(v)
	}
	for as, flags := range [][]string{asVariable: c.Env, asFile: c.SecretFile, asDescriptor: c.SecretFD} {
		for _, flag := range flags {
			v, err := fromFlag(flag)
			if err != nil {
				return nil, err
			}
			v.as = delivery(as)
			set(v)
		}
	}
	for _, v := range out {
		if err := c.checkReserved(v.name); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// fromEnvironment returns the encrypted variables that are set in the environment. It ignores
// secret references, which `hizo run` accepts only from flags and env files.
func fromEnvironment(environ []string) ([]variable, error) {
	var out []variable
	for _, entry := range environ {
		key, text, _ := strings.Cut(entry, "=")
		if !encryptedvar.Is(text) || !dotenv.ValidName(key) {
			continue
		}
		want, err := values.ParseWant(key, text)
		if err != nil {
			return nil, fmt.Errorf("the environment variable %s: %w", key, err)
		}
		out = append(out, variable{name: key, want: &want})
	}
	return out, nil
}

func fromFlag(flag string) (variable, error) {
	if name.IsAllFields(flag) {
		// ParseReference is called only for its error message, which explains where a wildcard is
		// allowed.
		_, err := name.ParseReference(flag)
		return variable{}, err
	}
	key, text, ok := strings.Cut(flag, "=")
	if !ok || !dotenv.ValidName(key) {
		return variable{}, errors.New(
			"write a variable as NAME=hizo://VAULT/PATH#FIELD, with a name of letters, digits and '_'")
	}
	want, err := values.ParseWant(key, text)
	if errors.Is(err, values.ErrPlain) {
		return variable{},
			fmt.Errorf("the value of %s is not a reference (hizo://VAULT/PATH#FIELD): set plain values in the environment or in an --env-file", key)
	}
	if err != nil {
		return variable{}, fmt.Errorf("%s: %w", key, err)
	}
	return variable{name: key, want: &want}, nil
}
