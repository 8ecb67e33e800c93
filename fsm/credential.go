package fsm

import "encoding/hex"

// SecretID is a credential with which a workload can log in. It is valid for a single login, unless
// the Uses field allows more.
type SecretID struct {
	Hash     []byte
	Workload string
	Expires  int64
	MAC      []byte

	UsedRequest [16]byte // request ID of the login that used the secret ID
	UsedClient  []byte
	UsedToken   []byte
	Used        bool
	// Revocations is the value that the workload's revocation counter had when the secret ID was
	// created. Incrementing the workload's counter revokes the secret ID. Apply sets this field.
	Revocations uint64
	Changed     uint64

	// Uses and Logins apply only to a multi-use secret ID. For a multi-use secret ID, UsedRequest,
	// UsedClient and UsedToken stay empty. Instead, each token issued for the secret ID refers to
	// it in a ClaimSecretID claim.
	Uses   uint32 // maximum number of logins; 0 for a single-use secret ID
	Logins uint32 // number of logins so far; set by Apply

	Replaced uint64 // set by Apply: Command.Attempt of the last login that replaced the token
}

// Spent reports whether the secret ID has no logins left.
func (s SecretID) Spent() bool { return s.Used || s.Uses != 0 && s.Logins >= s.Uses }

// KeptUntil returns the cluster time at which the secret ID is deleted.
func (s SecretID) KeptUntil() int64 { return s.Expires + millis(OneTimeRetention) }

func (o *SecretID) changed() uint64 { return o.Changed }
func (o *SecretID) deleteAt() int64 { return o.KeptUntil() }

// RetryUntil returns the cluster time until which the client can retry the login that used this
// secret ID. A retry returns a new token.
func (s SecretID) RetryUntil() int64 {
	made, _ := requestTime(s.UsedRequest)
	return min(s.Expires, made+millis(RequestRetention))
}

// Enrollment is a one-time credential with which a new user creates their own account, with the
// listed roles.
type Enrollment struct {
	Hash    []byte
	Roles   []string
	Expires int64
	MAC     []byte
	Used    bool
	Changed uint64
}

func (o *Enrollment) changed() uint64 { return o.Changed }
func (o *Enrollment) deleteAt() int64 { return o.Expires + millis(OneTimeRetention) }

// Certificate describes an issued client certificate. Anyone who holds the certificate's private
// key can log in as Principal until Expires. The type is also the command that stores a
// certificate.
type Certificate struct {
	Principal string
	Key       []byte // SHA-256 of the PKIX public key
	Serial    string
	Expires   int64
	MAC       []byte

	// Revocations is the value that the principal's revocation counter had when the certificate was
	// created. Incrementing the principal's counter revokes the certificate. Apply sets this field.
	Revocations uint64
	Changed     uint64 // Raft index of the last change; set by Apply
}

func (o *Certificate) changed() uint64 { return o.Changed }
func (o *Certificate) deleteAt() int64 { return o.Expires }

// SecretIDPut is the command that stores a new SecretID.
type SecretIDPut struct{ SecretID SecretID }

// EnrollmentPut is the command that stores a new Enrollment.
type EnrollmentPut struct{ Enrollment Enrollment }

// Enroll is the command that redeems an Enrollment. It creates the user, grants the roles and
// stores the user's first login token.
type Enroll struct {
	Hash  []byte
	User  User
	Roles []RoleBinding
	Token Token
}

// Origin records who created a credential, and when it was last used.
type Origin struct {
	By    string // principal that created the credential or set the password; empty if unknown
	Epoch uint64 // Raft index at which the credential was created; renewing a certificate does not change it
	Used  int64  // cluster time of the last login with the credential; 0 if it was never used
}

// CredentialRevoke revokes one credential and the tokens issued for it. Exactly one field is set.
type CredentialRevoke struct {
	SecretID    []byte // hash of the secret ID
	Certificate []byte // hash of the certificate's public key
	JoinToken   []byte // hash of the join token
}

const (
	prefixCertificate = "certificate/"
	prefixOrigin      = "origin/"
)

func objOrigin(object string) string { return prefixOrigin + object }

// ClaimCertificate is the name of a token claim that identifies the client certificate used to log
// in. Through this claim, revoking the certificate also revokes the token. The claim's value is the
// hash of the certificate's key, in hex. A token with this claim has no other claims, and its
// BindingEpoch is the certificate's Origin.Epoch.
const ClaimCertificate = "certificate"

// ClaimSecretID is the name of a token claim that identifies the multi-use secret ID used to log
// in. Through this claim, revoking the secret ID also revokes the token. The claim's value is the
// hash of the secret ID, in hex. A token with this claim has no other claims.
const ClaimSecretID = "secret-id"

// secretIDValid returns false if the token was issued for a multi-use secret ID that no longer
// exists. It returns true for all other tokens.
func secretIDValid(f finder, t *Token) bool {
	if t.Binding != "" || len(t.Claims) != 1 || t.Claims[0].Name != ClaimSecretID {
		return true
	}
	return f.lookup(ObjSecretID(nil)+t.Claims[0].Value) != nil
}

// ObjSecretID returns the database key, "secretid/HEX", of the secret ID with the given hash.
func ObjSecretID(hash []byte) string { return "secretid/" + hex.EncodeToString(hash) }

// ObjEnrollment returns the database key, "enrolment/HEX", of the enrollment with the given hash.
func ObjEnrollment(hash []byte) string { return "enrolment/" + hex.EncodeToString(hash) }

// ObjCertificate returns the database key of a client certificate. The argument is the SHA-256 of
// the certificate's PKIX public key.
func ObjCertificate(key []byte) string { return prefixCertificate + hex.EncodeToString(key) }

// MACDomain implements MACed.
func (SecretID) MACDomain() string { return "hizo/mac/secretid/1" }

// MACBody implements MACed. It covers the workload that the secret ID authenticates, but not the
// usage fields, which Apply sets.
func (s SecretID) MACBody() []byte {
	return tuple(nil).bytes(s.Hash).text(s.Workload).number(uint64(s.Expires)).number(uint64(s.Uses))
}

// MACDomain implements MACed.
func (Enrollment) MACDomain() string { return "hizo/mac/enrolment/1" }

// MACBody implements MACed. It covers the roles that the user gets.
func (e Enrollment) MACBody() []byte {
	return tuple(nil).bytes(e.Hash).texts(e.Roles).number(uint64(e.Expires))
}

// MACDomain implements MACed.
func (Certificate) MACDomain() string { return "hizo/mac/certificate/1" }

// MACBody implements MACed. It covers every field that authorizes a login with the key.
func (c Certificate) MACBody() []byte {
	return tuple(nil).text(c.Principal).bytes(c.Key).text(c.Serial).number(uint64(c.Expires))
}

// Origin returns the creator and the last use of the credential with the given database key. It
// returns the zero value if they are unknown.
func (s *Store) Origin(object string) Origin {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return originOf(s, object)
}

func originOf(f finder, object string) Origin { return valueOf[Origin](f, objOrigin(object)) }

// SecretIDs lists all secret IDs that have not been revoked, including used ones.
func (s *Store) SecretIDs() []SecretID { return listAlive[SecretID](s, ObjSecretID(nil)) }

// Certificates lists all client certificates that were not revoked.
func (s *Store) Certificates() []Certificate { return listAlive[Certificate](s, ObjCertificate(nil)) }

// SecretID returns the secret ID with the given hash, even if it has been used. It returns false if
// the secret ID does not exist or was revoked.
func (s *Store) SecretID(hash []byte) (SecretID, bool) {
	return readAlive[SecretID](s, ObjSecretID(hash))
}

// Enrollment returns the enrollment with the given hash, even if it has been used.
func (s *Store) Enrollment(hash []byte) (Enrollment, bool) {
	return read[Enrollment](s, ObjEnrollment(hash))
}

// Certificate returns the client certificate whose PKIX public key has the given SHA-256 hash. It
// returns false if the certificate does not exist or was revoked.
func (s *Store) Certificate(key []byte) (Certificate, bool) {
	return readAlive[Certificate](s, ObjCertificate(key))
}

func (b *SecretIDPut) apply(t *tx) outcome {
	id := b.SecretID
	if !isHash(id.Hash) || vaultOfName(id.Workload) == "" || id.Used || id.Logins != 0 {
		return reject(CodeInvalid)
	}
	if id.Expires <= t.time {
		return reject(CodeExpired)
	}
	if code := t.enabled(ObjWorkload(id.Workload)); code != CodeOK {
		return reject(code)
	}
	name := ObjSecretID(id.Hash)
	if t.lookup(name) != nil {
		return reject(CodeExists)
	}
	id.UsedRequest, id.UsedClient, id.UsedToken, id.Changed = [16]byte{}, nil, nil, t.index
	id.Revocations = revocationsOf(t, ObjWorkload(id.Workload)).Credentials
	t.put(name, &id)
	t.recordCreation(name, t.index)
	return done()
}

func (b *EnrollmentPut) apply(t *tx) outcome {
	return reject(t.putEnrollment(b.Enrollment))
}

func (t *tx) putEnrollment(e Enrollment) Code {
	if !isHash(e.Hash) || e.Used || len(e.Roles) > 16 {
		return CodeInvalid
	}
	if e.Expires <= t.time {
		return CodeExpired
	}
	name := ObjEnrollment(e.Hash)
	if t.lookup(name) != nil {
		return CodeExists
	}
	e.Changed = t.index
	t.put(name, &e)
	return CodeOK
}

// apply creates the user. If the command is a retry, the user already exists. In that case, apply
// only replaces the login token that the original request stored.
func (b *Enroll) apply(t *tx) outcome {
	name := ObjUser(b.User.Name)
	if b.Token.Principal != name {
		return reject(CodeInvalid)
	}
	if t.firstAttempt != nil {
		t.dropToken(t.firstAttempt.Token)
		if code := t.putToken(b.Token); code != CodeOK {
			return reject(code)
		}
		out := done()
		out.Duplicate, out.replaced = true, true
		return out
	}
	have := find[Enrollment](t, ObjEnrollment(b.Hash))
	switch {
	case have == nil:
		return reject(CodeNotFound)
	case have.Used:
		return reject(CodeUsed)
	case have.Expires <= t.time:
		return reject(CodeExpired)
	case len(b.Roles) != len(have.Roles):
		return reject(CodeInvalid)
	}
	if out := (&UserPut{User: b.User}).apply(t); out.Code != CodeOK {
		return out
	}
	for i, role := range have.Roles {
		if b.Roles[i].Role != role || b.Roles[i].Principal != name || b.Roles[i].Vault != "" ||
			!isSegment(role) ||
			!t.addRoleBinding(b.Roles[i]) {
			return reject(CodeInvalid)
		}
	}
	if code := t.putToken(b.Token); code != CodeOK {
		return reject(code)
	}
	used := *have
	used.Used, used.Changed = true, t.index
	t.put(ObjEnrollment(b.Hash), &used)
	return done()
}

func (b *Certificate) apply(t *tx) outcome {
	if !isHash(b.Key) || !isIdentity(b.Principal) {
		return reject(CodeInvalid)
	}
	if b.Expires <= t.time {
		return reject(CodeExpired)
	}
	if code := t.enabled(b.Principal); code != CodeOK {
		return reject(code)
	}
	name, epoch := ObjCertificate(b.Key), t.index
	if have := find[Certificate](t, name); have != nil {
		if have.Principal != b.Principal {
			return reject(CodeExists)
		}
		epoch = originOf(t, name).Epoch
	}
	c := *b
	c.Revocations, c.Changed = revocationsOf(t, b.Principal).Credentials, t.index
	t.put(name, &c)
	t.recordCreation(name, epoch)
	return done()
}

func (b *CredentialRevoke) apply(t *tx) outcome {
	var name string
	switch {
	case len(b.SecretID) > 0:
		name = ObjSecretID(b.SecretID)
		t.dropToken(valueOf[SecretID](t, name).UsedToken)
	case len(b.Certificate) > 0:
		name = ObjCertificate(b.Certificate)
	default:
		name = ObjJoinToken(b.JoinToken)
	}
	if t.lookup(name) == nil {
		return reject(CodeNotFound)
	}
	t.deleteWithOrigin(name)
	return done()
}

// recordCreation records the command's principal as the creator of a credential.
func (t *tx) recordCreation(object string, epoch uint64) {
	t.put(objOrigin(object), &Origin{By: t.cmd.Principal, Epoch: epoch})
}

// recordUse records a login with a credential.
func (t *tx) recordUse(object string) {
	next := originOf(t, object)
	next.Used = t.time
	t.put(objOrigin(object), &next)
}

// deleteWithOrigin deletes an object and its Origin record.
func (t *tx) deleteWithOrigin(object string) {
	t.del(object)
	if origin := objOrigin(object); t.lookup(origin) != nil {
		t.del(origin)
	}
}
