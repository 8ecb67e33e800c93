package fsm

import (
	"crypto/sha256"
	"strings"
)

// User is the identity of a person.
type User struct {
	Name string
	// Password is the Argon2id (RFC 9106) hash in PHC string format, encrypted under the keyring
	// key named "password". It is empty if the user cannot log in with a password.
	Password   []byte
	Generation uint32 // generation of the key that encrypts Password
	Disabled   bool
	Created    int64
	MAC        []byte
	Changed    uint64
}

func (o *User) changed() uint64 { return o.Changed }

// Workload is the identity of a machine or a job. It belongs to one vault forever.
type Workload struct {
	Name     string // VAULT/NAME
	Disabled bool
	Created  int64
	MAC      []byte
	Changed  uint64
}

func (o *Workload) changed() uint64 { return o.Changed }

// UserPut creates a user, or updates one if Update is set.
type UserPut struct {
	User         User
	Update       bool
	RevokeTokens bool   // revokes the user's tokens
	Keep         []byte // hash of one token that is exempt from RevokeTokens
}

// WorkloadPut creates a workload.
type WorkloadPut struct{ Workload Workload }

// PrincipalDisable disables or re-enables a user or workload. Disabling revokes all of its tokens,
// certificates and secret IDs.
type PrincipalDisable struct {
	Principal string
	Disabled  bool
	MAC       []byte // MAC of the updated user or workload
}

// ObjUser returns the database key of a user, "user/NAME". The same string is the user's principal
// name.
func ObjUser(name string) string { return "user/" + name }

// ObjWorkload returns the database key of a workload, "workload/VAULT/NAME". The same string is the
// workload's principal name.
func ObjWorkload(name string) string { return "workload/" + name }

// isIdentity reports whether name is a well-formed "user/NAME" or "workload/VAULT/NAME".
func isIdentity(name string) bool { return isUser(name) || VaultOfWorkload(name) != "" }

func isUser(principal string) bool {
	return isPrincipal(principal) && strings.HasPrefix(principal, "user/")
}

// isGroup reports whether principal is "group/NAME", a group of the single sign-on provider. Groups
// are not stored, and their names may contain slashes.
func isGroup(principal string) bool {
	name, ok := strings.CutPrefix(principal, "group/")
	return ok && isPath(name)
}

// VaultOfWorkload returns the vault of the principal "workload/VAULT/NAME". It returns "" for any
// other principal.
func VaultOfWorkload(principal string) string {
	name, ok := strings.CutPrefix(principal, "workload/")
	if !ok {
		return ""
	}
	return vaultOfName(name)
}

// vaultOfName returns the vault of a name of the form VAULT/NAME, or "" if it has another form.
func vaultOfName(s string) string {
	if vault, name, _ := strings.Cut(s, "/"); isSegment(vault) && isSegment(name) {
		return vault
	}
	return ""
}

// MACDomain implements MACed.
func (User) MACDomain() string { return "hizo/mac/user/1" }

// MACBody implements MACed. It covers every field that authorizes a login. The password is included
// as a hash, to keep the body short.
func (u User) MACBody() []byte {
	password := sha256.Sum256(u.Password)
	return tuple(nil).text(u.Name).bytes(password[:]).number(uint64(u.Generation)).flag(u.Disabled)
}

// MACDomain implements MACed.
func (Workload) MACDomain() string { return "hizo/mac/workload/1" }

// MACBody implements MACed. It covers every field that authorizes a login.
func (w Workload) MACBody() []byte { return tuple(nil).text(w.Name).flag(w.Disabled) }

// User returns the named user, and whether it exists.
func (s *Store) User(name string) (User, bool) { return read[User](s, ObjUser(name)) }

// Users returns all users, sorted by name.
func (s *Store) Users() []User { return list[User](s, ObjUser("")) }

// Workload returns the named workload, and whether it exists.
func (s *Store) Workload(name string) (Workload, bool) { return read[Workload](s, ObjWorkload(name)) }

// enabled returns CodeOK for an enabled user or workload, CodeDenied for a disabled one, and
// otherwise CodeNotFound.
func (t *tx) enabled(name string) Code { return enabled(t, name) }

func enabled(f finder, name string) Code {
	var disabled bool
	switch o := f.lookup(name).(type) {
	case *User:
		disabled = o.Disabled
	case *Workload:
		disabled = o.Disabled
	default:
		return CodeNotFound
	}
	if disabled {
		return CodeDenied
	}
	return CodeOK
}

func (b *UserPut) apply(t *tx) outcome {
	if !isSegment(b.User.Name) {
		return reject(CodeInvalid)
	}
	name := ObjUser(b.User.Name)
	have := find[User](t, name)
	user := b.User
	user.Created, user.Changed = t.time, t.index
	switch {
	case !b.Update && have != nil:
		return reject(CodeExists)
	case b.Update && have == nil:
		return reject(CodeNotFound)
	case b.Update && have.Disabled != user.Disabled, !b.Update && user.Disabled:
		// Reject a change to the Disabled field. That change must use the PrincipalDisable command,
		// which also revokes the user's credentials and ensures that one SecurityEngineer stays
		// enabled.
		return reject(CodeInvalid)
	case b.Update:
		user.Created = have.Created
	}
	t.put(name, &user)
	t.recordCreation(name, t.index)
	if b.RevokeTokens {
		t.revokeTokensExcept(name, b.Keep)
	}
	return done()
}

func (b *WorkloadPut) apply(t *tx) outcome {
	w := b.Workload
	vault := vaultOfName(w.Name)
	if vault == "" || w.Disabled {
		return reject(CodeInvalid)
	}
	if t.lookup(ObjVault(vault)) == nil {
		return reject(CodeNotFound)
	}
	if t.lookup(ObjWorkload(w.Name)) != nil {
		return reject(CodeExists)
	}
	w.Created, w.Changed = t.time, t.index
	t.put(ObjWorkload(w.Name), &w)
	return done()
}

func (b *PrincipalDisable) apply(t *tx) outcome {
	if !isIdentity(b.Principal) {
		return reject(CodeInvalid)
	}
	if b.Disabled && t.isLastSecurityEngineer(b.Principal) {
		return reject(CodeLastSecurityEngineer)
	}
	switch have := t.lookup(b.Principal).(type) {
	case *User:
		next := *have
		next.Disabled, next.MAC, next.Changed = b.Disabled, b.MAC, t.index
		t.put(b.Principal, &next)
	case *Workload:
		next := *have
		next.Disabled, next.MAC, next.Changed = b.Disabled, b.MAC, t.index
		t.put(b.Principal, &next)
	default:
		return reject(CodeNotFound)
	}
	if b.Disabled {
		t.revokeCredentials(b.Principal)
		t.removePipelineGrants(b.Principal)
	}
	return done()
}

// checkIdentities checks that the credentials of disabled principals are revoked.
func (v *verifier) checkIdentities() {
	for name, o := range v.objects {
		switch o := o.(type) {
		case *Origin:
			if v.objects[name[len(prefixOrigin):]] == nil {
				v.reportf("%q is about nothing", name)
			}
		case *storedToken:
			v.checkCredential(name, o, o.Token.Principal)
		case *Certificate:
			v.checkCredential(name, o, o.Principal)
		case *SecretID:
			v.checkCredential(name, o, ObjWorkload(o.Workload))
		}
	}
}

func (v *verifier) checkCredential(name string, o object, principal string) {
	if alive(v, o) && enabled(v, principal) != CodeOK {
		v.reportf("%s is alive, and its principal %q is disabled", name, principal)
	}
	if live := indexOf(v.s, name) != 0; live != alive(v, o) {
		v.reportf("%s of %q: Index disagrees with the state", name, principal)
	}
}
