package values

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
)

// Want specifies the source of a variable's value.
type Want struct {
	Name      string
	Ref       *name.Reference // exactly one of Ref, Lease, Encrypted, Composed and Connect is set
	Lease     *name.LeaseReference
	Encrypted string // encrypted variable, of the form hizo:v1:…

	// These fields are omitempty to keep the Job's JSON stable. A change in that JSON would
	// invalidate the agent's disk cache.
	Composed *name.Composition      `json:",omitempty"`
	Connect  *name.ConnectReference `json:",omitempty"`
}

// Text returns the text from which ParseWant reads w.
func (w Want) Text() string {
	switch {
	case w.Ref != nil:
		return w.Ref.String()
	case w.Lease != nil:
		return w.Lease.String()
	case w.Connect != nil:
		return w.Connect.String()
	case w.Composed != nil:
		return w.Composed.Text
	}
	return w.Encrypted
}

// Wanted reports whether text contains a reference or an encrypted variable, which may be invalid.
// Any other text is a plain value.
func Wanted(text string) bool {
	return name.HasReference(text) || strings.Contains(text, encryptedvar.Prefix)
}

// ErrPlain means that a variable's text is a literal value, not a reference or an encrypted
// variable. The message does not quote the text, which may be a secret.
var ErrPlain = errors.New("neither a reference (hizo://VAULT/PATH#FIELD, hizo-lease://VAULT/ROLE#username) nor an encrypted variable (hizo:v1:…)")

// ParseWant reads the reference, composition or encrypted variable that a variable is set to.
func ParseWant(variable, text string) (Want, error) {
	w := Want{Name: variable}
	switch {
	case name.IsReference(text):
		ref, err := name.ParseReference(text)
		if err == nil && ref.Version > math.MaxUint32 {
			err = fmt.Errorf("reference %s: version not found", ref)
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
	case Wanted(text) && !encryptedvar.Is(text):
		c, err := name.ParseComposition(text)
		w.Composed = &c
		return w, err
	case encryptedvar.Is(text):
		if _, err := encryptedvar.Parse(text); err != nil {
			return w, err
		}
		w.Encrypted = text
		return w, nil
	}
	return w, ErrPlain
}

// Resolved returns an error if a variable's value still contains a secret reference. The receiving
// program would use the reference's text as if it were the secret.
func Resolved(variable string, value []byte) error {
	if bytes.Contains(value, []byte(name.Scheme)) || bytes.Contains(value, []byte(name.LeaseScheme)) ||
		bytes.Contains(value, []byte(name.ConnectScheme)) {
		return fmt.Errorf("the value of %s has an unresolved reference: references count where the variable is declared, not inside of stored or encrypted values", variable)
	}
	return nil
}

// WarnOfReferences warns about secret references in a command's arguments and inherited environment
// variables, which the command would receive as literal text. Hizo does not resolve references
// there, because an attacker may control the text. Variables that the `set` argument overrides are
// skipped.
func WarnOfReferences(argv, inherited []string, set *Set, advice string, note func(format string, args ...any)) {
	// OmegaConf resolves ${hizo:NAME,hizo:v1:…} itself.
	unresolved := func(s string) bool { return name.HasReference(s) || Wanted(s) && !strings.Contains(s, "${hizo") }
	for _, entry := range inherited {
		key, text, _ := strings.Cut(entry, "=")
		if !set.Has(key) && unresolved(text) {
			note("warning: the variable %s has a reference, which the command gets as text: to get the value, %s", key,
				advice)
		}
	}
	for i, arg := range argv {
		if unresolved(arg) {
			note("warning: argument %d has a reference, which the command gets as text: all users can see arguments, so use a variable or a file", i)
		}
	}
}

// Job lists the values that one `hizo run` command or agent requests from the cluster.
type Job struct {
	Execution string // name of the run in the audit log
	Wants     []Want
	Pipeline  bool // whether to also request the pipeline's variables that are not in Wants
	Consumer  bool // whether the run tells the cluster which secret versions it uses (Source.Uses)

	ConsumerID string `json:"-"` // ID under which the run reports the versions that it uses; random if empty
}

// Empty reports whether the job requests no values.
func (j Job) Empty() bool { return len(j.Wants) == 0 && !j.Pipeline }

// Injects reports whether the job requests any secrets, encrypted variables or pipeline variables.
func (j Job) Injects() bool {
	r, _ := j.request()
	return len(r.References)+len(r.Encrypted) > 0 || r.Pipeline
}

// NeedsToken reports whether the job makes further RPCs after fetching its values, and so needs a
// token. It does not consider the pipeline's variables, which only the cluster knows.
func (j Job) NeedsToken() bool {
	return j.Consumer || slices.ContainsFunc(j.Wants, func(w Want) bool {
		return w.Lease != nil || w.Connect != nil ||
			w.Composed != nil && slices.ContainsFunc(w.Composed.Parts, func(p name.Part) bool { return p.Lease != nil })
	})
}

// request builds the request for all values. For each j.Wants[i], at[i] is the index of its value
// in the response. For a value composed of several references, it is the index of the first part.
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
		case w.Encrypted != "":
			i = len(r.Encrypted)
			r.Encrypted = append(r.Encrypted, inject.EncryptedVariable{Name: w.Name, Text: w.Encrypted})
		}
		at = append(at, i)
	}
	return r, at
}
