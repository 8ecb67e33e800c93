package fsm

// Policy is one Cedar policy document.
type Policy struct {
	Name    string
	Text    string
	By      string
	Created int64
	MAC     []byte
	Changed uint64
}

func (o *Policy) changed() uint64 { return o.Changed }

// PolicyPut stores a policy.
type PolicyPut struct{ Policy Policy }

// PolicyDelete removes a policy.
type PolicyDelete struct{ Name string }

// ObjPolicy returns the database key of a policy, "policy/NAME".
func ObjPolicy(name string) string { return "policy/" + name }

// ObjPolicies is the database key of an object that changes whenever any policy is stored or
// deleted.
const ObjPolicies = "policies"

// MACDomain implements MACed.
func (Policy) MACDomain() string { return "hizo/mac/policy/1" }

// MACBody implements MACed. It covers name, text and author.
func (p Policy) MACBody() []byte { return tuple(nil).text(p.Name).text(p.Text).text(p.By) }

// Policy returns the named policy, and whether it exists.
func (s *Store) Policy(name string) (Policy, bool) { return read[Policy](s, ObjPolicy(name)) }

// Policies returns all policies, sorted by name.
func (s *Store) Policies() []Policy { return list[Policy](s, ObjPolicy("")) }

func (b *PolicyPut) apply(t *tx) outcome {
	if !isPath(b.Policy.Name) || b.Policy.Text == "" {
		return reject(CodeInvalid)
	}
	p := b.Policy
	p.Created, p.Changed = t.time, t.index
	t.put(ObjPolicy(p.Name), &p)
	t.touchMark(ObjPolicies)
	return done()
}

func (b *PolicyDelete) apply(t *tx) outcome {
	return t.remove(ObjPolicy(b.Name), ObjPolicies)
}
