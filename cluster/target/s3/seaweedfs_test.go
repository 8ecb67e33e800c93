package s3_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

// In SeaweedFS 4.18, a user can always manage its own keys. Managing other users' keys requires the
// Admin action, regardless of IAM policies. The IAM API lists no keys for a user that is defined in
// -s3.config. Both behaviors were observed on a running server; see
// weed/s3api/s3api_embedded_iam.go in its source.
func TestSeaweedFS(t *testing.T) {
	s, static := servertest.StartSeaweedFS(t)
	user := func(name string) target.Value {
		s.IAM(t, "CreateUser", "UserName", name)
		return s3Value(s.Key(t, name))
	}
	for _, c := range []struct {
		name       string
		admin, old target.Value
		want       string
	}{
		{"itself", nil, user("itself"), ""},
		{"managed", s3Value(s.Root), user("managed"), ""},
		{"denied", s3Value(static), user("denied"), "the action Admin"},
		{"static", s3Value(s.Root), s3Value(static), "does not manage"},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := target.Attempt{
				ID: uuid.Must(uuid.NewV7()), Vault: "ml", Path: "s3", Admin: c.admin, Old: c.old,
				Config: targettest.With(s.Config(), "username", c.name),
			}
			var err error
			if a.New, err = newS3().Stage(t.Context(), a); c.want != "" {
				if err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("%v, want %q", err, c.want)
				}
				return
			}
			if err := errors.Join(err, newS3().Apply(t.Context(), a), newS3().Verify(t.Context(), a),
				newS3().Retire(t.Context(), a), s.Gateways[0].Login(s3Key(a.New))); err != nil {
				t.Fatal(err)
			}
			if s.Gateways[0].Login(s3Key(a.Old)) == nil {
				t.Error("the old key still works")
			}
		})
	}
}
