package api_test

import (
	"context"
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/passkey/passkeytest"
	"github.com/hizo/hizo/api/hizov1"
)

const pageOrigin = "https://hizo.test:8443"

// webForm is a client connection that sends the same metadata as a form in the web UI.
type webForm struct {
	grpc.ClientConnInterface
	c                          *apitest.Cluster
	token, id, reason, passkey string
}

func (f webForm) Invoke(ctx context.Context, method string, args, reply any, _ ...grpc.CallOption) error {
	ctx = metadata.AppendToOutgoingContext(ctx,
		hizov1.MetaAuthorization, "Bearer "+f.token, hizov1.MetaRequestID, f.id, hizov1.MetaReason, f.reason,
		hizov1.MetaPasskey, f.passkey)
	return f.c.Server(f.c.Leader().ID).Hooks().InvokeAsPage(ctx, pageOrigin, method, args, reply)
}

// webCall makes one request on the given connection.
type webCall func(grpc.ClientConnInterface) error

func webCallOf[C, In, Out any](
	client func(grpc.ClientConnInterface) C, method func(C, context.Context, In, ...grpc.CallOption) (Out, error),
	in In,
) webCall {
	return func(conn grpc.ClientConnInterface) error {
		_, err := method(client(conn), context.Background(), in)
		return err
	}
}

func webReveal(path, field string, version uint32) webCall {
	return webCallOf(hizov1.NewSecretServiceClient, hizov1.SecretServiceClient.Reveal, &hizov1.RevealRequest{
		Vault: "ml", Path: path, Field: field, Version: version,
	})
}

func webEnroll(code string) webCall {
	return webCallOf(hizov1.NewPasskeyServiceClient, hizov1.PasskeyServiceClient.EnrollPasskey,
		&hizov1.EnrollPasskeyRequest{Code: code})
}

func webLogin(c *apitest.Cluster, user string) webForm {
	c.T.Helper()
	f := webForm{c: c, reason: "Störung 7"}.fresh()
	login, err := hizov1.NewAuthServiceClient(f).Login(c.T.Context(), &hizov1.LoginRequest{
		User: user, Password: []byte(apitest.Password), TtlSeconds: 86400,
	})
	if err != nil {
		c.T.Fatal(err)
	}
	f.token = login.GetToken()
	return f
}

func (f webForm) fresh() webForm {
	f.id, f.passkey = uuid.Must(uuid.NewV7()).String(), ""
	return f
}

// touch simulates touching a passkey. It makes the call once to get a challenge, and returns a new
// form that carries the key's signature of that challenge.
func (f webForm) touch(key *passkeytest.Key, call webCall) webForm {
	f.c.T.Helper()
	f = f.fresh()
	err := call(f)
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.GetReason() == hizov1.ReasonPasskeyNeeded {
			f.passkey = key.Respond(info.GetMetadata()[hizov1.InfoPasskey])
			return f
		}
	}
	f.c.T.Fatalf("no passkey was asked for: %v", err)
	return f
}

func (f webForm) enroll(code string) *passkeytest.Key {
	f.c.T.Helper()
	key := passkeytest.New(f.c.T, pageOrigin)
	endsWith(f.c.T, "enroll", webEnroll(code)(f.touch(key, webEnroll(code))), "")
	return key
}

func tryLink(by *apitest.Session, req *hizov1.CreateLinkRequest) (string, error) {
	code := auth.NewToken(auth.LinkCode)
	hash := code.Hash()
	req.CodeHash, req.Passkey = hash[:], true
	_, err := by.Passkeys().CreateLink(context.Background(), req)
	return code.Reveal(), err
}

func passkeyLink(t testing.TB, by *apitest.Session, user string) string {
	t.Helper()
	code, err := tryLink(by, &hizov1.CreateLinkRequest{User: user})
	endsWith(t, "link", err, "")
	return code
}

// endsWith checks the outcome of a call. If `text` is empty, err must be nil. Otherwise, err's
// message must contain `text`.
func endsWith(t testing.TB, what string, err error, text string) {
	t.Helper()
	if (err == nil) != (text == "") || err != nil && !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got %v, want %q", what, err, text)
	}
}

// webEngineer creates the secrets ml/db and ml/other, and the SecurityEngineer bob with a web
// session and a passkey.
func webEngineer(c *apitest.Cluster) (webForm, *passkeytest.Key) {
	c.T.Helper()
	c.Vault("ml")
	c.Put("ml", "db", "password", "canary-value")
	c.Put("ml", "other", "password", "other-value")
	c.User("bob", "SecurityEngineer", "Operator", "Auditor")
	bob := webLogin(c, "bob")
	return bob, bob.enroll(passkeyLink(c.T, c.Engineer, "bob"))
}
