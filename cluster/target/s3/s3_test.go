package s3_test

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/s3"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
	"github.com/hizo/hizo/crypto/secret"
)

func newS3() target.Target {
	return s3.New(target.Guard{Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})
}

func s3Value(k servertest.AccessKey) target.Value {
	return target.Value{"access_key_id": secret.Copy([]byte(k.ID)), "secret_access_key": secret.Copy([]byte(k.Secret))}
}

func s3Key(v target.Value) servertest.AccessKey {
	return servertest.AccessKey{
		ID: string(v["access_key_id"].Reveal()), Secret: string(v["secret_access_key"].Reveal()),
	}
}

func throughIAM(config map[string]string, port int) map[string]string {
	config = maps.Clone(config)
	config["iam"] = servertest.HTTPS(port)
	return config
}

func TestS3(t *testing.T) {
	t.Parallel()
	s := servertest.StartS3(t, 1)
	rotator := s.User(t, "rotator")
	s.AllowRotation(t, "rotator", "train*")
	for name, admin := range map[string]target.Value{"administrator": s3Value(rotator), "itself": nil} {
		t.Run(name, func(t *testing.T) {
			targettest.Target(t, func(t *testing.T) targettest.Subject {
				user := fmt.Sprint("train", targettest.NextID())
				subject := targettest.Subject{
					Kind: "s3", Target: newS3(), Config: s.Config(), Admin: admin, First: s3Value(s.User(t, user)),
					Login: func(v target.Value) error { return s.Gateways[0].Login(s3Key(v)) },
					Count: func(t testing.TB) int {
						return strings.Count(string(s.IAM(t, "ListAccessKeys", "UserName", user)), ">Active<")
					},
					Through: throughIAM, Overlap: true, External: true, ServerGenerates: true, Stride: 3,
				}
				if admin != nil {
					subject.Config["username"], subject.Config["lost_key"] = user, "delete"
					subject.Server = targettest.Server{Port: s.Port, Stop: s.Stop, Start: s.Start, Log: s.Log}
				}
				return subject
			})
		})
	}
}

func TestS3Keys(t *testing.T) {
	t.Parallel()
	s, to := servertest.StartS3(t, 1), newS3()
	try := func(name string, f func(t *testing.T, user string, a target.Attempt)) {
		t.Run(name, func(t *testing.T) {
			user := fmt.Sprint("train", targettest.NextID())
			f(t, user, target.Attempt{
				ID: [16]byte{5}, Vault: "ml", Path: "s3", Config: s.Config(), Old: s3Value(s.User(t, user)),
			})
		})
	}
	stage := func(t *testing.T, a *target.Attempt) {
		t.Helper()
		_ = targettest.DryRunAndStage(t, to, a, "")
	}
	rejects := func(t *testing.T, user string, a target.Attempt, rejection string) {
		t.Helper()
		before := s.Keys(t, user)
		if err := targettest.DryRunAndStage(t, to, &a, rejection); !errors.Is(err, target.ErrPermanent) {
			t.Errorf("not permanent: %v", err)
		}
		if after := s.Keys(t, user); !slices.Equal(before, after) {
			t.Errorf("the keys were %v, and are %v", before, after)
		}
	}
	try("a key of somebody else stays", func(t *testing.T, user string, a target.Attempt) {
		other := s.Key(t, user)
		a.Config["lost_key"] = "delete"
		rejects(t, user, a, other.ID)
		s.IAM(t, "UpdateAccessKey", "UserName", user, "AccessKeyId", other.ID, "Status", "Inactive")
		rejects(t, user, a, other.ID)
	})
	try("a retired key that was made active again stays", func(t *testing.T, user string, a target.Attempt) {
		old := s3Key(a.Old)
		stage(t, &a)
		targettest.Finish(t, to, a)
		s.IAM(t, "UpdateAccessKey", "UserName", user, "AccessKeyId", old.ID, "Status", "Active")
		a.Old = a.New
		rejects(t, user, a, old.ID)
		if err := s.Gateways[0].Login(old); err != nil {
			t.Error(err)
		}
	})
	try("only a later attempt of the same secret deletes a key whose record was lost",
		func(t *testing.T, user string, a target.Attempt) {
			stage(t, &a)
			lost, late, second := s3Key(a.New), a, a
			late.ID[0], second.Path = 4, "second"
			if _, err := to.Stage(t.Context(), late); err == nil {
				t.Fatal("a late call has replaced the key of a later attempt")
			}
			rejects(t, user, second, lost.ID)
			a.ID[0]++
			stage(t, &a)
			if slices.Contains(s.Keys(t, user), lost.ID) {
				t.Error("the lost key is still there")
			}
			if err := to.Apply(t.Context(), a); err != nil {
				t.Fatal(err)
			}
			a.ID[0]++
			// Another rotation, such as one started after the cluster is restored from a backup,
			// must not delete the new key, because jobs may be using it.
			rejects(t, user, a, s3Key(a.New).ID)
		})
	try("the response to CreateAccessKey is lost", func(t *testing.T, user string, a target.Attempt) {
		proxy, through := servertest.StartProxy(t, s.Port), a
		through.Config = throughIAM(a.Config, proxy.Port)
		// The server's data arrives in a varying number of chunks, so it may take several tries to
		// cut the connection at the CreateAccessKey response.
		for n, tries := 0, 0; len(s.Keys(t, user)) == 1; n, tries = n+1, tries+1 {
			proxy.Cut(n)
			v, err := to.Stage(t.Context(), through)
			proxy.Thaw()
			if err == nil {
				s.IAM(t, "DeleteAccessKey", "UserName", user, "AccessKeyId", s3Key(v).ID)
				n /= 2
			} else if tries > 200 {
				t.Fatal(err)
			}
		}
		rejects(t, user, a, "lost_key=delete")
		a.Config["lost_key"] = "delete"
		stage(t, &a)
		targettest.Finish(t, to, a)
	})
	try("a new key may take a while to reach an endpoint", func(t *testing.T, _ string, a target.Attempt) {
		stage(t, &a)
		a.Config["endpoint"] += "," + servertest.StartS3(t, 1).Config()["endpoint"]
		if err := to.Verify(t.Context(), a); err == nil || errors.Is(err, target.ErrPermanent) {
			t.Errorf("want to wait for the endpoint: %v", err)
		}
	})
	try("without permissions for tags and buckets", func(t *testing.T, user string, a target.Attempt) {
		s.Policy(t, user, "s3",
			`"Effect": "Deny", "Action": ["s3:*", "iam:TagUser", "iam:ListUserTags"], "Resource": "*"`)
		stage(t, &a)
		targettest.Finish(t, to, a)
	})
	try("the administrator", func(t *testing.T, user string, a target.Attempt) {
		a.Admin, a.Config["username"], a.Config["admin"] = a.Old, user, "ml/admin"
		rejects(t, user, a, "the administrator's own account")
		a.Path = "admin"
		stage(t, &a)
		targettest.Finish(t, to, a)
	})
	try("the key of another user", func(t *testing.T, _ string, a target.Attempt) {
		s.User(t, "other")
		a.Admin, a.Config["username"] = s3Value(s.Root), "other"
		rejects(t, "other", a, "does not belong")
	})
	try("reset", func(t *testing.T, user string, a target.Attempt) {
		s.IAM(t, "DeleteAccessKey", "UserName", user, "AccessKeyId", s3Key(a.Old).ID)
		a.Admin, a.Config["username"] = s3Value(s.Root), user
		rejects(t, user, a, "--reset")
		a.Reset = true
		stage(t, &a)
		targettest.Finish(t, to, a)
	})
	try("an endpoint that lets everybody in", func(t *testing.T, user string, a target.Attempt) {
		web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, "welcome")
		}))
		defer web.Close()
		a.Config = map[string]string{"iam": web.URL, "endpoint": web.URL}
		rejects(t, user, a, "tls=disable")
		a.Config["tls"] = "disable"
		rejects(t, user, a, "no key can be verified")
	})
	try("an address of the node", func(t *testing.T, _ string, a target.Attempt) {
		_ = targettest.DryRunAndStage(t, s3.New(target.Guard{}), &a, "webhook_allow")
	})
}
