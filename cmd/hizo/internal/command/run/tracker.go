package run

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/api/name/spelling"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/leaks"
	"github.com/hizo/hizo/cmd/hizo/internal/mask"
	"github.com/hizo/hizo/cmd/hizo/internal/runsocket"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// tracker collects the values that the command gets, for --mask and --scan. Each value must be added
// before the command can read it. A nil pointer means that neither flag is set.
type tracker struct {
	masks *mask.Set // nil without --mask
	note  func(format string, args ...any)

	mu    sync.Mutex
	known *leaks.Known // nil without --scan
}

func (c *Cmd) newTracker(s *cli.Session) *tracker {
	if !c.Mask && len(c.Scan) == 0 {
		return nil
	}
	m := &tracker{note: s.Note}
	if c.Mask {
		m.masks = &mask.Set{}
	}
	if len(c.Scan) > 0 {
		m.known = &leaks.Known{}
	}
	return m
}

// forScan calls f with the values for --scan, if that flag is set.
func (m *tracker) forScan(f func(*leaks.Known)) {
	if m.known != nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		f(m.known)
	}
}

// add replaces the values of a source.
func (m *tracker) add(source string, all ...values.Value) {
	m.forScan(func(k *leaks.Known) { k.AddVariables(leaks.Injected, all...) })
	if m.masks == nil {
		return
	}
	var secrets [][]byte
	for _, whole := range all {
		// The user name of a split URL is often an ordinary word, unless it is a token.
		parts := slices.DeleteFunc(slices.Clone(whole.Parts), func(v values.Value) bool {
			return strings.HasSuffix(v.Text, "#username") && v.Bytes.Len() < 16
		})
		for _, v := range append(parts, whole) {
			if !v.Brokered && !mask.IsSetting(v.Name, v.Bytes.Reveal()) {
				secrets = append(secrets, v.Bytes.Reveal())
			}
		}
	}
	for _, b := range m.masks.Put(source, secrets...) {
		if len(b) > 0 && len(b) < spelling.MinLen {
			m.note("warning: %s has only %d bytes, which are masked wherever they occur: keep plain settings out of the secret", source, len(b))
		}
	}
}

// observer returns the observer for the run's socket.
func (m *tracker) observer() runsocket.Observer {
	if m == nil {
		return nil
	}
	return m.add
}

// addSet adds the run's own values, also as the templates spell them.
func (m *tracker) addSet(set *values.Set, t *templates) {
	if m == nil || set.Denied != nil {
		return
	}
	for _, v := range set.Values {
		m.add("variable "+v.Name, v)
	}
	spellings := slices.DeleteFunc(t.spellings(set), func(b []byte) bool { return mask.IsSetting("", b) })
	if m.masks != nil {
		m.masks.Put("templates", spellings...)
	}
	m.forScan(func(k *leaks.Known) {
		all := set.WithParts()
		for _, b := range spellings {
			if !slices.ContainsFunc(all, func(v values.Value) bool { return bytes.Equal(v.Bytes.Reveal(), b) }) {
				k.Add(leaks.Source{Variable: "an escaped value of a template", State: leaks.Injected}, b)
			}
		}
	})
}

// addLiterals adds the literal values of env files that look like credentials.
func (m *tracker) addLiterals(vars variables, environ []string) {
	for key, value := range dotenv.Environ(environ) {
		if vars.get(key).isLiteral() {
			m.masks.Put("literal "+key, mask.Credentials(key, value)...)
		}
	}
}

// withPythonMask adds HIZO_MASK, which tells the Python package to mask its process's logs before a
// tool captures them, and HIZO_MASK_VARIABLES, which names the variables that hold secrets.
func (j *runJob) withPythonMask(environ []string, set *values.Set) []string {
	names := strings.Fields(os.Getenv("HIZO_MASK_VARIABLES"))
	for key, value := range dotenv.Environ(environ) {
		v, injected := set.Get(key)
		if injected && !v.Brokered && string(v.Bytes.Reveal()) == value && !mask.IsSetting(key, []byte(value)) ||
			j.vars.get(key).isLiteral() && len(mask.Credentials(key, value)) > 0 {
			names = append(names, key)
		}
	}
	slices.Sort(names)
	list := strings.Join(slices.Compact(names), " ")
	if len(list) >= values.MaxVariable/2 {
		list = ""
	}
	return values.Setenv(values.Setenv(environ, "HIZO_MASK_VARIABLES", list), "HIZO_MASK", "1")
}

// addIDToken adds a token to the recent ones of a variable, and returns them. A token is renewed
// after a third of its lifetime, so those before the last four have expired.
func (m *tracker) addIDToken(variable string, recent [][]byte, token []byte) [][]byte {
	if m == nil {
		return nil
	}
	source := leaks.Source{Variable: "ID token " + variable, State: leaks.Injected}
	m.forScan(func(k *leaks.Known) { k.Add(source, token) })
	if recent = append(recent, slices.Clone(token)); len(recent) > 4 {
		m.forScan(func(k *leaks.Known) { k.Remove(source, recent[0]) })
		if m.masks != nil {
			m.masks.Remove(recent[0])
		}
		recent = recent[1:]
	}
	if m.masks != nil {
		m.masks.Put(source.Variable, recent...)
	}
	return recent
}
