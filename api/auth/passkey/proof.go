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

// Statement is what a user signs with a passkey. Its JSON is a stored format.
type Statement struct {
	Cluster   string            `json:"cluster"`
	Origin    string            `json:"origin"`
	Principal string            `json:"principal"`
	Session   string            `json:"session"`    // ID of the session token
	Method    string            `json:"method"`     // "/hizo.v1.SecretService/Reveal"
	RequestID string            `json:"request_id"` // UUID
	Names     map[string]string `json:"names"`      // the request's fields that identify its object
	Request   Bytes             `json:"request"`    // keyed hash of the whole request, which may hold a value
	Reason    string            `json:"reason"`
	Time      int64             `json:"time_unix_ms"` // when the cluster issued the challenge
}

// Challenge returns 40 bytes: the time (big-endian) and the SHA-256 of the JSON. Any later leader
// can reconstruct the statement from the retried request and that time, so the cluster stores no
// pending challenges.
func (s Statement) Challenge() []byte { return challengeOf(s.Time, encode(s)) }

func challengeOf(time int64, statement string) []byte {
	h := sha256.Sum256([]byte(statement))
	return append(binary.BigEndian.AppendUint64(nil, uint64(time)), h[:]...)
}

// Time returns the time in the credential's challenge, in Unix milliseconds, or 0. It is not
// authenticated until Proof.Verify succeeds.
func (a Credential) Time() int64 {
	var client clientData
	if json.Unmarshal(a.Response.ClientData, &client) != nil || len(client.Challenge) < 8 {
		return 0
	}
	return int64(binary.BigEndian.Uint64(client.Challenge))
}

// Proof is everything that is needed to check a signature without the cluster.
type Proof struct {
	Statement string `json:"statement"` // the JSON that was hashed
	Response
}

// NewProof joins a statement, the browser's credential, and the PKIX key that the cluster has for
// this passkey.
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

// Verify checks that the proof's key signed its statement (WebAuthn, section 7.2). The audit record
// passkey.enroll shows who owns that key.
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

// VerifyRecord verifies the signature in an audit record, and checks that the statement matches the
// record: its principal, session, request ID and reason and, for a reveal, the secret, field and
// version. It returns the statement and the ID of the passkey.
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
		// an audit record names the field only if the field exists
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
