package values

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/sealedvalue"
)

// Want specifies the source of a variable's value.
type Want struct {
	Name   string
	Ref    *name.Reference // exactly one of Ref, Lease, Sealed, Composed and Connect is set
	Lease  *name.LeaseReference
	Sealed string // encrypted variable, of the form hizo:v1:…

	Composed *name.Composition      `json:",omitempty"` // the agent binds its cache to the JSON of a Job
	Connect  *name.ConnectReference `json:",omitempty"`
}

// Wanted reports whether text must be resolved by the cluster: it contains a reference or is an
// encrypted variable. Any other text is a plain value.
func Wanted(text string) bool {
	return name.HasReference(text) || sealedvalue.Is(text)
}

// Sealed reports whether a text is an encrypted variable.
func Sealed(text string) bool { return sealedvalue.Is(text) }

// ErrPlain means that a text is a plain value. It does not repeat the text, which may be a secret.
var ErrPlain = errors.New("neither a reference (hizo://VAULT/PATH#FIELD, hizo-lease://VAULT/ROLE#username) nor an encrypted variable (hizo:v1:…)")

// ParseWant reads the reference, composition or encrypted variable that a variable is set to.
func ParseWant(variable, text string) (Want, error) {
	w := Want{Name: variable}
	switch {
	case name.IsReference(text):
		ref, err := name.ParseReference(text)
		if err == nil && ref.Version > math.MaxUint32 {
			err = fmt.Errorf("reference %s: there is no such version", ref)
		}
		w.Ref = &ref
		return w, err
	case name.IsLeaseReference(text):
		ref, err := name.ParseLeaseReference(text)
		w.Lease = &ref
		return w, err
	case name.IsConnectReference(text):
		ref, err := name.ParseConnectReference(text)
		w.Connect = &ref
		return w, err
	case name.IsComposition(text):
		c, err := name.ParseComposition(text)
		w.Composed = &c
		return w, err
	case sealedvalue.Is(text):
		if _, err := sealedvalue.Parse(text); err != nil {
			return w, err
		}
		w.Sealed = text
		return w, nil
	}
	return w, ErrPlain
}

// Resolved returns an error if a variable's value still contains a reference, which the program
// would mistake for a password.
func Resolved(variable string, value []byte) error {
	if bytes.Contains(value, []byte(name.Scheme)) || bytes.Contains(value, []byte(name.LeaseScheme)) ||
		bytes.Contains(value, []byte(name.ConnectScheme)) {
		return fmt.Errorf("the value of %s has an unresolved reference: references count where the variable is declared, not inside of stored or encrypted values", variable)
	}
	return nil
}

// WarnOfReferences warns about references that reach a command unresolved: in its arguments, or in
// inherited variables that set does not replace. They are not resolved because an attacker may
// control them, for example through the title of a pull request.
func WarnOfReferences(argv, inherited []string, set *Set, advice string, note func(format string, args ...any)) {
	for _, entry := range inherited {
		key, text, _ := strings.Cut(entry, "=")
		if _, replaced := set.Get(key); !replaced && name.HasReference(text) {
			note("warning: the variable %s has a reference, which the command gets as text: to get the value, %s", key,
				advice)
		}
	}
	for i, arg := range argv {
		if name.HasReference(arg) {
			note("warning: argument %d has a reference, which the command gets as text: all users can see arguments, so use a variable or a file", i)
		}
	}
}

// Job lists the values that one run requests from the cluster.
type Job struct {
	Execution string // name of the run in the audit log
	Wants     []Want
	Pipeline  bool // whether to also request the pipeline's variables that are not in Wants
	Consumer  bool // whether the run reports the versions that it uses (Source.Uses)

	ConsumerID string `json:"-"` // "": a random one
}

// Empty reports whether the run gets no values.
func (j Job) Empty() bool { return len(j.Wants) == 0 && !j.Pipeline }

// request builds the request for all values. The second result maps each element of j.Wants to its
// index in the response, or to the index of its first part if it is composed.
func (j Job) request() (r inject.Request, at []int) {
	r = inject.Request{Execution: j.Execution, Pipeline: j.Pipeline, Consumer: j.Consumer}
	index := map[name.Reference]int{}
	for _, w := range j.Wants {
		i := 0
		switch {
		case w.Ref != nil:
			var ok bool
			if i, ok = index[*w.Ref]; !ok {
				i = len(r.References)
				index[*w.Ref] = i
				r.References = append(r.References, *w.Ref)
			}
		case w.Composed != nil:
			i = len(r.References)
			for _, p := range w.Composed.Parts {
				if p.Ref != nil {
					r.References = append(r.References, *p.Ref)
				}
			}
		case w.Sealed != "":
			i = len(r.Sealed)
			r.Sealed = append(r.Sealed, inject.Sealed{Name: w.Name, Text: w.Sealed})
		}
		at = append(at, i)
	}
	return r, at
}
