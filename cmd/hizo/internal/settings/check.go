package settings

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/name"
)

// Files is the configuration that a set of files describes.
type Files struct {
	Config
	// Hash is "sha256:" and the hex digest of the relative names and the contents of all files read.
	Hash string

	places     map[string]place // by pathKey
	mistakes   map[place]string
	references []reference
}

type place struct {
	file        string
	line, layer int
}

func (p place) String() string { return fmt.Sprint(p.file, ":", p.line) }

// pathKey joins the keys that lead to a value.
func pathKey(path []string) string { return strings.Join(path, "\x00") }

// reference says that one object needs another.
type reference struct {
	from, to id
	at       place
}

// Err returns the mistakes that were found so far, one on each line, or nil. They never quote a rejected
// value, which may be a secret.
func (f *Files) Err() error {
	var all []error
	for _, at := range slices.SortedFunc(maps.Keys(f.mistakes), func(a, b place) int {
		return cmp.Or(cmp.Compare(a.file, b.file), cmp.Compare(a.line, b.line))
	}) {
		all = append(all, errors.New(display.Printable(fmt.Sprint(at, ": ", f.mistakes[at]))))
	}
	return errors.Join(all...)
}

// report records err, if any, unless the line has a mistake: a second one usually follows from the first.
func (f *Files) report(at place, err error) {
	if e, ok := errors.AsType[*name.Error](err); ok { // its message quotes the input
		err = errors.New(name.ElideCredentials(fmt.Sprintf("invalid %s: %s", e.What, e.Reason), []string{e.Input}))
	}
	if err != nil && f.mistakes[at] == "" {
		f.mistakes[at] = err.Error()
	}
}

func unless(ok bool, message string) error {
	if ok {
		return nil
	}
	return errors.New(message)
}

func errorOf[T any](_ T, err error) error { return err }

// suggest proposes the known words that are near a rejected word, or else the fallback, or else all of them.
func suggest(word string, known []string, fallback string) string {
	if near, edits := name.Nearest(word, known); edits <= 2 {
		return name.DidYouMean(near)
	}
	return cmp.Or(fallback, "use one of "+strings.Join(known, ", "))
}

func nameRule[T any](parse func(string) (T, error)) func(string) error {
	return func(s string) error { return errorOf(parse(s)) }
}

var nameRules = map[string]func(string) error{
	"vaults": nameRule(name.Vault), "secrets": nameRule(name.ParseResource), "workloads": nameRule(name.Workload),
	"issuers": nameRule(name.Issuer), "bindings": nameRule(name.Binding), "pipelines": nameRule(name.ParsePipeline),
	"policies": nameRule(name.Policy), "rotations": nameRule(name.ParseResource),
	"lease-roles": nameRule(name.ParseLeaseRole), "upstreams": nameRule(name.ParseUpstream),
}

// checker reports the mistakes in one object. The last arguments of its methods are the keys that lead
// from the object to the mistake.
type checker struct {
	files *Files
	id
}

// place returns the place of the innermost key that the files have.
func (c checker) place(at []string) place {
	for ; len(at) > 0; at = at[:len(at)-1] {
		if found, ok := c.files.places[pathKey(append([]string{c.kind, c.name}, at...))]; ok {
			return found
		}
	}
	return c.files.places[pathKey([]string{c.kind, c.name})]
}

func (c checker) report(err error, at ...string) { c.files.report(c.place(at), err) }

func (c checker) require(ok bool, message string, at ...string) { c.report(unless(ok, message), at...) }

// refer checks the name of an object that this one needs, and records the reference.
func (c checker) refer(to id, at ...string) {
	c.report(nameRules[to.kind](to.name), at...)
	c.files.references = append(c.files.references, reference{c.id, to, c.place(at)})
}

// referInVault is refer for an optional object that must be in the same vault.
func (c checker) referInVault(to id, at ...string) {
	if to.name != "" {
		c.refer(to, at...)
		c.require(name.VaultOf(to.name) == name.VaultOf(c.name), "this is in another vault: use the same vault", at...)
	}
}

// validate checks each object by itself. A check method also fills in what the cluster derives.
func (f *Files) validate() {
	for i, object := range f.objects() {
		c, vault := checker{f, i}, name.VaultOf(i.name)
		c.report(nameRules[i.kind](i.name))
		if !clusterWide(i.kind) && f.Vaults[vault] == nil {
			c.report(errors.New("its vault is not under vaults: " + suggest(vault, keys(f.Vaults), "add it")))
		}
		for field, v := range reflect.ValueOf(object).Elem().Fields() {
			if _, required := field.Tag.Lookup("required"); required && v.IsZero() {
				c.report(fmt.Errorf("the key %s is missing: add it", field.Tag.Get("yaml")), field.Tag.Get("yaml"))
			}
		}
		if object, ok := object.(interface{ check(checker) }); ok {
			object.check(c)
		}
	}
}

// CheckReferences checks that the files define the objects that they refer to, as far as they manage
// them, and then returns Err.
func (f *Files) CheckReferences() error {
	f.checkReferences(&f.Config, func(id) bool { return true })
	return f.Err()
}

// checkReferences checks the references of the changed objects against next, the state after the change.
// It skips the others, because the cluster keeps references to deleted objects.
func (f *Files) checkReferences(next *Config, changed func(id) bool) {
	objects := next.objects()
	for _, r := range f.references {
		managed := r.to.kind != "secrets" && next.Vaults[name.VaultOf(r.to.name)] != nil
		if r.to.kind == "issuers" {
			managed = next.Issuers != nil
		}
		if managed && changed(r.from) && objects[r.to] == nil {
			hint := suggest(r.to.name, mapKeys(next.section(r.to.kind)), "add it under "+r.to.kind)
			f.report(r.at, fmt.Errorf("no such %s: %s", r.to.noun(), hint))
		}
	}
	f.checkPipelines(next, changed)
}
