package fsm

import (
	"crypto/sha256"
	"strings"
)

// User is a person.
type User struct {
	Name string
	// Argon2id (RFC 9106) PHC string, encrypted under the keyring's key "password"; empty: no
	// password login
	Password   []byte
	Generation uint32 // of that key
	Disabled   bool
	Created    int64
	MAC        []byte
	Changed    uint64
}

func (o *User) changed() uint64 { return o.Changed }

// Workload is the identity of a machine or a job.
type Workload struct {
	Name     string
	Disabled bool
	Created  int64
	MAC      []byte
	Changed  uint64
}

func (o *Workload) changed() uint64 { return o.Changed }

// UserPut creates a user, or with Update changes one.
type UserPut struct {
	User         User
	Update       bool
	RevokeTokens bool   // revokes the user's tokens
	Keep         []byte // with RevokeTokens: hash of the one token that stays
}

// WorkloadPut creates a workload.
type WorkloadPut struct{ Workload Workload }

// PrincipalDisable disables a user or workload and revokes all its tokens, certificates and secret
// ids.
type PrincipalDisable struct {
	Principal string
	Disabled  bool
	MAC       []byte // of the user or workload with the new flag
}

// ObjUser returns the key "user/NAME" of a user. It is also the name of the principal.
func ObjUser(name string) string { return "user/" + name }

// ObjWorkload returns the key "workload/NAME" of a workload. It is also the name of the principal.
func ObjWorkload(name string) string { return "workload/" + name }

// isIdentity says whether name can be the principal of a user or a workload. Nodes are principals
// too, but no identities.
func isIdentity(name string) bool {
	return isPrincipal(name) && (strings.HasPrefix(name, "user/") || strings.HasPrefix(name, "workload/"))
}

// MACDomain implements MACed.
func (User) MACDomain() string { return "hizo/mac/user/1" }

// MACBody implements MACed. It covers every field that authorizes a login. The password enters as a
// hash, to keep the body short.
func (u User) MACBody() []byte {
	password := sha256.Sum256(u.Password)
	return tuple(nil).text(u.Name).bytes(password[:]).number(uint64(u.Generation)).flag(u.Disabled)
}

// MACDomain implements MACed.
func (Workload) MACDomain() string { return "hizo/mac/workload/1" }

// MACBody implements MACed. It covers every field that authorizes a login.
func (w Workload) MACBody() []byte { return tuple(nil).text(w.Name).flag(w.Disabled) }

// User returns a user.
func (s *Store) User(name string) (User, bool) { return read[User](s, ObjUser(name)) }

// Users lists all users by name.
func (s *Store) Users() []User { return list[User](s, ObjUser("")) }

// Workload returns a workload.
func (s *Store) Workload(name string) (Workload, bool) { return read[Workload](s, ObjWorkload(name)) }
