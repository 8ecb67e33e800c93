package passkey

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
)

// Claim is the name of the audit record claim that holds a Proof.
const Claim = "passkey"

// Statement is what a user signs with a passkey. Its JSON encoding is stored in audit records, so
// it must stay compatible.
type Statement struct {
	Cluster   string `json:"cluster"`
	Origin    string `json:"origin"`
	Principal string `json:"principal"`
	Session   string `json:"session"` // ID of the session token
	// full gRPC method name, such as "/hizo.v1.SecretService/Reveal"
	Method    string `json:"method"`
	RequestID string `json:"request_id"` // UUID
	// request fields that name the target, such as "vault" and "path"
	Names map[string]string `json:"names"`
	// Request is a keyed hash of the request. The request is not stored, because it may contain a
	// secret value.
	Request Bytes  `json:"request"`
	Reason  string `json:"reason"`
	Time    int64  `json:"time_unix_ms"` // when the cluster issued the challenge
}

// Challenge returns the 40-byte WebAuthn challenge for the statement: s.Time (big-endian), followed
// by the SHA-256 of the statement's JSON. Because the challenge includes the time, the server can
// rebuild the statement later without storing it.
func (s Statement) Challenge() []byte { return challengeOf(s.Time, encode(s)) }

func challengeOf(time int64, statement string) []byte {
	h := sha256.Sum256([]byte(statement))
	return append(binary.BigEndian.AppendUint64(nil, uint64(time)), h[:]...)
}

// Time returns the timestamp in the credential's challenge, in Unix milliseconds, or 0 if there is
// none. Do not trust the timestamp until Proof.Verify succeeds.
func (a Credential) Time() int64 {
	var client clientData
	if json.Unmarshal(a.Response.ClientData, &client) != nil || len(client.Challenge) < 8 {
		return 0
	}
	return int64(binary.BigEndian.Uint64(client.Challenge))
}

// Proof holds everything that is needed to verify a passkey signature offline.
type Proof struct {
	Statement string `json:"statement"` // the signed Statement, as the exact JSON that was hashed
	Response
}

// NewProof builds a Proof from a statement, the browser's credential, and the PKIX public key that
// the cluster has stored for this passkey.
func NewProof(s Statement, a Credential, key []byte) Proof {
	a.Response.PublicKey = key
	return Proof{Statement: encode(s), Response: a.Response}
}

// String returns the JSON that ParseProof reads.
func (p Proof) String() string { return encode(p) }

// ParseProof parses a Proof from the value of an audit record's passkey claim.
func ParseProof(text string) (p Proof, err error) {
	if json.Unmarshal([]byte(text), &p) != nil {
		return Proof{}, errMalformed
	}
	return p, nil
}

// Verify checks that the key in the proof signed the statement in the proof (WebAuthn, section
// 7.2). To find out who owns that key, look up the passkey.enroll record in the audit log.
func (p Proof) Verify() error {
	_, err := p.verified()
	return err
}

func (p Proof) verified() (s Statement, err error) {
	if json.Unmarshal([]byte(p.Statement), &s) != nil {
		return s, errMalformed
	}
	if err := p.check("webauthn.get", s.Origin, challengeOf(s.Time, p.Statement)); err != nil {
		return s, err
	}
	verify, err := verifier(p.PublicKey)
	if err != nil {
		return s, err
	}
	if h := sha256.Sum256(p.ClientData); !verify(slices.Concat(p.AuthenticatorData, h[:]), p.Signature) {
		return s, errSignature
	}
	return s, nil
}

// VerifyRecord verifies the passkey signature in an audit record, and returns the signed statement
// and the passkey's ID. The statement and the record must agree on the principal, session, request
// ID and reason. For a "reveal" action, they must also agree on the secret, field and version.
func VerifyRecord(r *hizov1.AuditRecord) (Statement, string, error) {
	text, ok := r.GetClaims()[Claim]
	if !ok {
		return Statement{}, "", errors.New("no passkey has signed this record")
	}
	p, err := ParseProof(text)
	if err != nil {
		return Statement{}, "", err
	}
	s, err := p.verified()
	if err != nil {
		return Statement{}, "", err
	}
	matches := s.Principal == r.GetPrincipal() && s.Session == r.GetClaims()["token"] &&
		s.RequestID == r.GetRequestId() && s.Reason == r.GetReason()
	if reveal := s.Method == hizov1.SecretService_Reveal_FullMethodName; reveal || r.GetAction() == "reveal" {
		// The audit record omits the field name if the secret has no such field.
		field, hasField := strings.CutPrefix(r.GetDetail(), "field ")
		version, named := s.Names["version"]
		matches = matches && reveal && r.GetAction() == "reveal" &&
			r.GetResource() == s.Names["vault"]+"/"+s.Names["path"] &&
			(!hasField || field == s.Names["field"]) &&
			(!named || r.GetVersion() == 0 || version == strconv.FormatUint(uint64(r.GetVersion()), 10))
	}
	if !matches {
		return Statement{}, "", errRequest
	}
	return s, ID(p.PublicKey), nil
}
