package fsm

import "encoding/hex"

// SecretID lets a workload log in once, or as often as Uses says.
type SecretID struct {
	Hash     []byte
	Workload string
	Expires  int64
	MAC      []byte

	UsedRequest [16]byte // of the login that used it
	UsedClient  []byte
	UsedToken   []byte
	Used        bool
	Revocations uint64 // set by Apply: the revocation count of the workload's credentials
	Changed     uint64

	// A secret id with several uses leaves the fields Used* empty. Its tokens have ClaimSecretID
	// instead.
	Uses   uint32 // how many logins it gives; 0: it works once
	Logins uint32 // set by Apply: how many it has given
}

// Spent reports whether the secret id has given all its logins.
func (s SecretID) Spent() bool { return s.Used || s.Uses != 0 && s.Logins >= s.Uses }

// KeptUntil is the cluster time at which the secret id is deleted.
func (s SecretID) KeptUntil() int64 { return s.Expires + millis(OneTimeRetention) }

func (o *SecretID) changed() uint64 { return o.Changed }

// RetryUntil is the cluster time up to which a retry of the login that used the secret id gets a
// new token.
func (s SecretID) RetryUntil() int64 {
	made, _ := requestTime(s.UsedRequest)
	return min(s.Expires, made+millis(RequestRetention))
}

// Enrolment lets a person create their own user once, with the roles that it names.
type Enrolment struct {
	Hash    []byte
	Roles   []string
	Expires int64
	MAC     []byte
	Used    bool
	Changed uint64
}

func (o *Enrolment) changed() uint64 { return o.Changed }

// Certificate is an issued client certificate. Its key can log in as Principal until Expires. It is
// also the command that stores one.
type Certificate struct {
	Principal string
	Key       []byte // SHA-256 of the PKIX public key
	Serial    string
	Expires   int64
	MAC       []byte

	Revocations uint64 // set by Apply: the revocation count of the principal's credentials
	Changed     uint64 // set by Apply
}

func (o *Certificate) changed() uint64 { return o.Changed }

// SecretIDPut stores a secret id of a workload.
type SecretIDPut struct{ SecretID SecretID }

// EnrolmentPut stores a one-time enrollment.
type EnrolmentPut struct{ Enrolment Enrolment }

// Enrol uses up an enrollment. It creates the user with its roles and stores a token.
type Enrol struct {
	Hash  []byte
	User  User
	Roles []RoleBinding
	Token Token
}

// Origin records who created a credential, and when it was last used.
type Origin struct {
	By    string // the principal that made it, or that set the password of a user; empty: not known
	Epoch uint64 // Raft index; the renewal of a certificate leaves it
	Used  int64  // cluster time of the last login by it; 0: none
}

// CredentialRevoke revokes one credential and the tokens issued for it. Exactly one field is set.
type CredentialRevoke struct {
	SecretID    []byte // hash
	Certificate []byte // hash of its key
	JoinToken   []byte // hash
}

const (
	prefixCertificate = "certificate/"
	prefixOrigin      = "origin/"
)

func objOrigin(object string) string { return prefixOrigin + object }

// ClaimCertificate is the one claim of a token that came from a login by a client certificate. It
// names the key, as ObjCertificate does, and BindingEpoch of the token is the certificate's
// Origin.Epoch. The token is revoked with that certificate.
const ClaimCertificate = "certificate"

// ClaimSecretID is the one claim of a token that came from a secret id with several uses. It holds
// the hash in hex. The token is revoked with that secret id.
const ClaimSecretID = "secret-id"

// secretIDValid says whether the secret id that a token names is still there.
func secretIDValid(f finder, t *Token) bool {
	if t.Binding != "" || len(t.Claims) != 1 || t.Claims[0].Name != ClaimSecretID {
		return true
	}
	return f.lookup(ObjSecretID(nil)+t.Claims[0].Value) != nil
}

// ObjSecretID returns the key "secretid/HEX" of a secret id.
func ObjSecretID(hash []byte) string { return "secretid/" + hex.EncodeToString(hash) }

// ObjEnrolment returns the key "enrolment/HEX" of a one-time enrolment.
func ObjEnrolment(hash []byte) string { return "enrolment/" + hex.EncodeToString(hash) }

// ObjCertificate names a client certificate by the SHA-256 of its PKIX public key.
func ObjCertificate(key []byte) string { return prefixCertificate + hex.EncodeToString(key) }

// MACDomain implements MACed.
func (SecretID) MACDomain() string { return "hizo/mac/secretid/1" }

// MACBody implements MACed. It covers which workload the secret ID authenticates. Apply records the
// use.
func (s SecretID) MACBody() []byte {
	return tuple(nil).bytes(s.Hash).text(s.Workload).number(uint64(s.Expires)).number(uint64(s.Uses))
}

// MACDomain implements MACed.
func (Enrolment) MACDomain() string { return "hizo/mac/enrolment/1" }

// MACBody implements MACed. It covers the roles that the user gets.
func (e Enrolment) MACBody() []byte {
	return tuple(nil).bytes(e.Hash).texts(e.Roles).number(uint64(e.Expires))
}

// MACDomain implements MACed.
func (Certificate) MACDomain() string { return "hizo/mac/certificate/1" }

// MACBody implements MACed. It covers every field that authorizes a login with the key.
func (c Certificate) MACBody() []byte {
	return tuple(nil).text(c.Principal).bytes(c.Key).text(c.Serial).number(uint64(c.Expires))
}

// Origin says who made the object of this name, and when it was last used.
func (s *Store) Origin(object string) Origin {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return originOf(s, object)
}

func originOf(f finder, object string) Origin {
	if o := find[Origin](f, objOrigin(object)); o != nil {
		return *o
	}
	return Origin{}
}

// SecretIDs lists all secret ids that were not revoked, including used ones.
func (s *Store) SecretIDs() []SecretID { return listAlive[SecretID](s, ObjSecretID(nil)) }

// Certificates lists all client certificates that were not revoked.
func (s *Store) Certificates() []Certificate { return listAlive[Certificate](s, ObjCertificate(nil)) }

// SecretID returns a one-time secret id, including a used one, unless it was revoked.
func (s *Store) SecretID(hash []byte) (SecretID, bool) {
	return readAlive[SecretID](s, ObjSecretID(hash))
}

// Enrolment returns a one-time enrollment, including a used one.
func (s *Store) Enrolment(hash []byte) (Enrolment, bool) {
	return read[Enrolment](s, ObjEnrolment(hash))
}

// Certificate returns the client certificate of a key, unless it was revoked. The key is named by
// the SHA-256 of its PKIX form.
func (s *Store) Certificate(key []byte) (Certificate, bool) {
	return readAlive[Certificate](s, ObjCertificate(key))
}
