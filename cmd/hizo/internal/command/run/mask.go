package run

import (
	"os"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name/spelling"
	"github.com/hizo/hizo/cmd/hizo/internal/dotenv"
	"github.com/hizo/hizo/cmd/hizo/internal/mask"
	"github.com/hizo/hizo/cmd/hizo/internal/runsocket"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// masks collects the values to hide in the command's output. Each value must be added before the
// command can read it. A nil pointer means that the output is not masked.
type masks struct {
	mask.Set
	note func(format string, args ...any)
}

// add replaces the values of a source.
func (m *masks) add(source string, all ...values.Value) {
	var secrets [][]byte
	for _, v := range (&values.Set{Values: all}).WithParts() {
		if !v.Brokered && !mask.IsSetting(v.Name, v.Bytes.Reveal()) {
			secrets = append(secrets, v.Bytes.Reveal())
		}
	}
	for _, b := range m.Put(source, secrets...) {
		if len(b) > 0 && len(b) < spelling.MinLen {
			m.note("warning: %s has only %d bytes, which are masked wherever they occur: keep plain settings out of the secret", source, len(b))
		}
	}
}

// observer returns the observer for the run's socket.
func (m *masks) observer() runsocket.Observer {
	if m == nil {
		return nil
	}
	return m.add
}

// addSet adds the run's own values, also as the templates spell them.
func (m *masks) addSet(set *values.Set, t *templates) {
	if m == nil || set.Denied != nil {
		return
	}
	for _, v := range set.Values {
		m.add("variable "+v.Name, v)
	}
	m.Put("templates", slices.DeleteFunc(t.spellings(set), func(b []byte) bool { return mask.IsSetting("", b) })...)
}

// addLiterals adds the literal values of env files that look like credentials.
func (m *masks) addLiterals(vars []variable, environ []string) {
	for key, value := range dotenv.Environ(environ) {
		literal := func(v variable) bool { return v.name == key && v.assignment > 0 && v.want == nil }
		if slices.ContainsFunc(vars, literal) {
			m.Put("literal "+key, mask.Credentials(key, value)...)
		}
	}
}

// withPythonMask adds HIZO_MASK, which tells the Python package to mask its process's logs before a
// tool captures them, and HIZO_MASK_VARIABLES, which names the variables that hold secrets.
func (j *runJob) withPythonMask(environ []string, set *values.Set) []string {
	names := strings.Fields(os.Getenv("HIZO_MASK_VARIABLES"))
	for key, value := range dotenv.Environ(environ) {
		v, injected := set.Get(key)
		literal := func(v variable) bool { return v.name == key && v.assignment > 0 && v.want == nil }
		if injected && !v.Brokered && string(v.Bytes.Reveal()) == value && !mask.IsSetting(key, []byte(value)) ||
			slices.ContainsFunc(j.vars, literal) && len(mask.Credentials(key, value)) > 0 {
			names = append(names, key)
		}
	}
	slices.Sort(names)
	environ = slices.DeleteFunc(environ, func(entry string) bool {
		return strings.HasPrefix(entry, "HIZO_MASK=") || strings.HasPrefix(entry, "HIZO_MASK_VARIABLES=")
	})
	if list := strings.Join(slices.Compact(names), " "); list != "" && len(list) < maxVariable/2 {
		environ = append(environ, "HIZO_MASK_VARIABLES="+list)
	}
	return append(environ, "HIZO_MASK=1")
}

// addIDToken adds a token to the recent ones of a variable, and returns them. A token is renewed
// after a third of its lifetime, so those before the last four have expired.
func (m *masks) addIDToken(variable string, recent [][]byte, token []byte) [][]byte {
	if m == nil {
		return nil
	}
	if recent = append(recent, slices.Clone(token)); len(recent) > 4 {
		m.Remove(recent[0])
		recent = recent[1:]
	}
	m.Put("ID token "+variable, recent...)
	return recent
}
