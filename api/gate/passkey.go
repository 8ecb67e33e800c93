package gate

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// The web UI sends a call twice if the call needs a passkey signature. The server responds to the
// first call with a challenge, and the second call carries the signature of that challenge.

const (
	signatureTTL = 3 * time.Minute // maximum time between the challenge and the signed call
	// signatureSkew is how far in the future a challenge's timestamp may be. The tolerance is
	// needed because a previous leader, whose clock was ahead, may have issued the challenge.
	signatureSkew = time.Minute
	maxReason     = 1024 // maximum length of the user's justification, in bytes
)

// namingFields are the request fields that identify what a call acts on. They appear in plaintext
// in the statement that a passkey signs, and never contain a secret value.
var namingFields = []protoreflect.Name{
	"vault", "path", "version", "field", "name", "node", "user", "principal", "role", "id", "key_fingerprint",
	"enable", "lift", "resource", "with",
}

// signable holds the parts of a request that a passkey signs. The gate captures these parts early,
// because the service later wipes the request's secret values. If the gate retries a call, all
// attempts share one signable.
type signable struct {
	digest       [sha256.Size]byte
	subjectNames map[string]string
	spent        bool // whether this call has already marked its one-time signature as used
}

type signableKey struct{}

// WithRequest returns a context that holds the parts of the request that a passkey must sign. It
// returns ctx unchanged if the call needs no signature. Call it before passing the request to the
// service.
func WithRequest(ctx context.Context, method string, request any) context.Context {
	m, ok := request.(proto.Message)
	if !ok || WebOrigin(ctx) == "" || webRuleOf(method) != webSigned {
		return ctx
	}
	body, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		return ctx // checkWebSession will reject the call, because the context has nothing to sign
	}
	defer clear(body)
	s := &signable{digest: sha256.Sum256(body), subjectNames: map[string]string{}}
	for field, value := range m.ProtoReflect().Range {
		if slices.Contains(namingFields, field.Name()) && !field.IsList() && field.Message() == nil &&
			field.Kind() != protoreflect.BytesKind {
			s.subjectNames[string(field.Name())] = value.String()
		}
	}
	return context.WithValue(ctx, signableKey{}, s)
}

// signature holds the verified passkey signature of a call.
type signature struct {
	request   *signable
	id        [16]byte // request id
	challenge []byte
	reason    string
	// encoded proof of the signature, for the encrypted part of the call's first audit record;
	// nil if the call is rejected
	claims []byte
}

// needsSignature reports whether a call requires a passkey signature. If it does, policies are
// evaluated with context.confirmed set to true, as if the user had already signed. The user is
// therefore asked to sign only calls that the policies allow.
func (a *Attempt) needsSignature(ctx context.Context) bool {
	if a.origin.web == "" {
		return false
	}
	method, _ := grpc.Method(ctx)
	return webRuleOf(method) == webSigned
}

// checkWebSession applies the extra restrictions for calls from the web UI, after the policies have
// allowed the call. If the call needs a passkey signature, it verifies the signature and stores it
// in a.signed.
func (a *Attempt) checkWebSession(ctx context.Context, c *Call) error {
	if a.origin.web == "" {
		return nil
	}
	method, _ := grpc.Method(ctx)
	rule, reveal := webRuleOf(method), method == hizov1.SecretService_Reveal_FullMethodName
	request, _ := ctx.Value(signableKey{}).(*signable)
	switch {
	case rule == webNever, rule == webSigned && request == nil, !reveal &&
		slices.ContainsFunc(a.Subjects, releasesValue):
		return Deny("a web session can't do this: use the command line")
	case rule == webCookieOnly:
		return nil
	case reveal && request.subjectNames["field"] == "":
		return Deny("one touch of a passkey shows one field: name the field")
	}
	// A reveal needs a reason. For a change it is optional, as on the command line.
	reason := cmp.Or(c.Reason, incomingHeader(ctx, hizov1.MetaReason))
	if reveal && strings.TrimSpace(reason) == "" || len(reason) > maxReason || !utf8.ValidString(reason) {
		return apierror.Invalid("reason",
			"give a reason of at most %d bytes: your passkey signs it, and the audit log keeps it", maxReason)
	}
	id, err := requestID(ctx, a.Now)
	if err != nil {
		return err
	}
	keyed, err := a.Keys.Fingerprint(a.Generation(keyring.Fingerprint), "hizo/signed-request/v1",
		slices.Concat(a.Caller.TokenHash[:], id[:], request.digest[:]))
	if err != nil {
		return err
	}
	s := passkey.Statement{
		Cluster: hex.EncodeToString(a.Cluster.ID[:]), Origin: a.origin.web, Principal: a.Caller.Name,
		Session: auth.TokenID(a.Caller.TokenHash),
		Method:  method, RequestID: uuid.UUID(id).String(), Names: request.subjectNames, Request: keyed,
		Reason: reason, Time: a.Now,
	}
	proof, err := a.verifySignature(&s, PasskeyCredential(ctx))
	if err != nil {
		return err
	}
	a.signed = &signature{
		request: request, id: id, challenge: s.Challenge(), reason: reason,
		claims: envelope.EncodeClaims(map[string]string{"method": MethodWeb, "token": s.Session, passkey.Claim: proof}),
	}
	return nil
}

// verifySignature checks that one of the caller's passkeys has signed the statement s. It sets the
// time in s to the timestamp of the signed challenge.
func (a *Attempt) verifySignature(s *passkey.Statement, text string) (proof string, err error) {
	user := a.Caller.Principal.Name
	a.DependOn(fsm.ObjPasskeys(user))
	keys, err := a.Passkeys(user)
	if err != nil {
		return "", err
	}
	keys = slices.DeleteFunc(keys, func(k fsm.Passkey) bool { return k.RPID != passkey.RPID(s.Origin) })
	if len(keys) == 0 {
		return "", Deny("this action requires a passkey, and you have none for this site: ask another SecurityEngineer for `hizo user link %s`", user)
	}
	if text == "" {
		return "", PasskeyNeeded(passkey.RequestOptions(s.Origin, s.Challenge(), CredentialIDs(keys)))
	}
	credential, err := passkey.ParseCredential(text)
	if err != nil {
		return "", Deny("%v: try again", err)
	}
	i := slices.IndexFunc(keys, func(k fsm.Passkey) bool { return bytes.Equal(k.Credential, credential.ID) })
	if i < 0 {
		return "", Deny("this passkey is not yours, or it was revoked: use another one")
	}
	s.Time = credential.Time()
	p := passkey.NewProof(*s, credential, keys[i].Key)
	if err := p.Verify(); err != nil {
		return "", Deny("%v: try again", err)
	}
	if s.Time < a.Now-signatureTTL.Milliseconds() || s.Time > a.Now+signatureSkew.Milliseconds() {
		return "", Deny("the passkey's signature has expired: try again")
	}
	return p.String(), nil
}

// consumeSignature marks a passkey signature as used by committing a Raft log entry, so that no
// leader accepts the signature again. It does nothing for a call that is deduplicated by request
// ID. The signature covers that ID, so a replay is recognized as a duplicate.
func (g *Gate) consumeSignature(ctx context.Context, c *Call, a *Attempt, cmd *fsm.Command) error {
	s := a.signed
	if s == nil || s.request.spent || c.Mutation != nil && !c.NoReplay && !cmd.Kind().NoDedup {
		return nil
	}
	// Derive a request ID from the challenge. Like a UUIDv7, the ID starts with a 48-bit timestamp.
	id := [16]byte(s.challenge[2:])
	id[6], id[8] = id[6]&0x0f|0x70, id[8]&0x3f|0x80
	result, err := g.node.Propose(ctx, fsm.Command{Principal: a.Caller.Name, Request: id, Body: &fsm.PasskeyUse{}})
	if err = cmp.Or(err, apierror.FromResult(result)); err != nil {
		return fmt.Errorf("spend a signature: %w", err)
	}
	if result.Duplicate {
		// The signature is being replayed. Keep it out of the denial's audit record, which would
		// otherwise suggest that the user signed this call.
		a.signed = nil
		return Deny("this touch of the passkey was used before: try again")
	}
	s.request.spent = true
	return nil
}

// PasskeyNeeded returns the error that asks the browser to prompt for a passkey, using the given
// WebAuthn options. The error is not audited.
func PasskeyNeeded(options string) error {
	return &apierror.Error{Reason: hizov1.ReasonPasskeyNeeded, Info: map[string]string{hizov1.InfoPasskey: options}}
}

// PasskeyCredential returns the WebAuthn credential that the browser sent in response to a
// PasskeyNeeded error, or "" if there is none.
func PasskeyCredential(ctx context.Context) string { return incomingHeader(ctx, hizov1.MetaPasskey) }

func incomingHeader(ctx context.Context, key string) string {
	if values := metadata.ValueFromIncomingContext(ctx, key); len(values) == 1 {
		return values[0]
	}
	return ""
}

// Passkeys returns a copy of the list of a user's passkeys.
func (v View) Passkeys(user string) ([]fsm.Passkey, error) {
	p, ok := v.Store.Passkeys(user)
	if !ok {
		return nil, nil
	}
	p.User = user // verify the MAC against the requested user, to detect a list copied from another user
	return slices.Clone(p.Keys), v.VerifyMAC(p, p.MAC, fsm.ObjPasskeys(user))
}

// CredentialIDs returns the WebAuthn credential ids of the given passkeys.
func CredentialIDs(keys []fsm.Passkey) (ids [][]byte) {
	for _, k := range keys {
		ids = append(ids, k.Credential)
	}
	return ids
}
