package rotate_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

// These tests run with `make e2e SUITE=ml-services`. Their administrators have only the permissions
// that docs/guides/rotate-api-keys.md lists.

const firstPassword = "first-password"

// passwordService returns the test setup for a service whose rotation alternates between two
// password accounts. `description` names the built-in description of the service's HTTP API. The
// `add` callback creates a user whose password is firstPassword. The user "rotator" must exist.
func passwordService(description string, server *servertest.PasswordAPI, add func(*testing.T, string)) apiService {
	return apiService{kind: "http-key", server: &server.API, account: func(t *testing.T) topology {
		name := "train &+" + rand.Text()[:8] + "@example.com"
		add(t, name)
		add(t, "b_"+name)
		return topology{
			target: httpKey, admin: loginOf("rotator", firstPassword), first: loginOf(name, firstPassword),
			options: map[string]string{
				"description": description, "url": servertest.URL(server.Port), "ca": server.CA,
				"accounts": name + ",b_" + name,
			},
			login: func(v target.Value) []error {
				_, err := server.Authorize(apiUser(v), password(v))
				return []error{err}
			},
		}
	}}
}

// misconfigured checks that the dry run detects misconfigured accounts.
func (s apiService) misconfigured(t *testing.T) {
	l := s.account(t)
	l.admin = s.account(t).first
	if found := apiFindings(t, l, target.Failed); !strings.Contains(found, "status 403") {
		t.Errorf("with an ordinary user as the administrator, the dry run finds %q", found)
	}
	l = s.account(t)
	l.options["accounts"] += "x"
	apiRejected(t, l, "status 404")
}

func TestMLflow(t *testing.T) {
	server := servertest.StartMLflow(t)
	add := func(t *testing.T, name string) {
		server.Do(t, "POST", "/api/2.0/mlflow/users/create", map[string]any{"username": name, "password": firstPassword})
	}
	add(t, "rotator")
	server.Do(t, "PATCH", "/api/2.0/mlflow/users/update-admin", map[string]any{"username": "rotator", "is_admin": true})
	s := passwordService("mlflow", server, add)
	s.common(t)
	t.Run("misconfigured", s.misconfigured)

	// In MLflow 3.18.0 (observed), an experiment belongs to the user who created it. With
	// default_permission=NO_PERMISSIONS, the rotation's second account gets 403 for the first
	// account's experiments until both accounts share a role.
	t.Run("experiments need a shared role", func(t *testing.T) {
		l := s.account(t)
		post := func(v target.Value, path string, body map[string]any) (map[string]any, error) {
			header, _ := server.Authorize(apiUser(v), password(v)) // the request fails too
			return server.Request(header, "POST", "/api/2.0/mlflow/"+path, body)
		}
		experiment, err := post(l.first, "experiments/create", map[string]any{"name": "iris"})
		if err != nil {
			t.Fatal(err)
		}
		next := apiRotate(t, l, apiAttempt(l)).New
		if _, err := post(next, "runs/create", experiment); !strings.Contains(fmt.Sprint(err), "403") {
			t.Fatalf("without a role: %v", err)
		}
		role := server.Do(t, "POST", "/api/3.0/mlflow/roles/create",
			map[string]any{"name": "train", "workspace": "default"})["role"].(map[string]any)["id"]
		server.Do(t, "POST", "/api/3.0/mlflow/roles/permissions/add", map[string]any{
			"role_id": role, "resource_type": "experiment", "resource_pattern": "*", "permission": "EDIT",
		})
		for name := range strings.SplitSeq(l.options["accounts"], ",") {
			server.Do(t, "POST", "/api/3.0/mlflow/roles/assign", map[string]any{"role_id": role, "username": name})
		}
		if _, err := post(next, "runs/create", experiment); err != nil {
			t.Fatalf("with the role: %v", err)
		}
	})
}

func TestAirflow(t *testing.T) {
	server := servertest.StartAirflow(t)
	type object = map[string]any
	add := func(t *testing.T, name, role string) {
		server.Do(t, "POST", "/auth/fab/v1/users", object{
			"username": name, "password": firstPassword, "email": rand.Text() + "@example.com",
			"first_name": name, "last_name": name, "roles": []object{{"name": role}},
		})
	}
	server.Do(t, "POST", "/auth/fab/v1/roles", object{"name": "rotator", "actions": []object{
		{"action": object{"name": "can_read"}, "resource": object{"name": "Users"}},
		{"action": object{"name": "can_edit"}, "resource": object{"name": "Users"}},
	}})
	add(t, "rotator", "rotator")
	s := passwordService("airflow", server, func(t *testing.T, name string) { add(t, name, "Viewer") })
	s.common(t)
	t.Run("misconfigured", s.misconfigured)

	// Airflow 3.3.2 with the FAB provider 3.12.0 (FabAuthManager.deserialize_user): setting a
	// password, even the same one, makes the server reject the user's tokens with 403.
	t.Run("tokens last until their password is retired", func(t *testing.T) {
		l := s.account(t)
		token := func(v target.Value) (use func() error) {
			header, _ := server.Authorize(apiUser(v), password(v)) // the request fails too
			return func() error {
				_, err := server.Request(header, "GET", "/api/v2/dags", nil)
				return err
			}
		}
		a, old := apiAttempt(l), token(l.first)
		_ = targettest.DryRunAndStage(t, httpKey, &a, "") // it fails the test on an error
		if err := errors.Join(httpKey.Apply(t.Context(), a), httpKey.Verify(t.Context(), a), old()); err != nil {
			t.Fatal(err)
		}
		next := token(a.New)
		if err := errors.Join(httpKey.Retire(t.Context(), a), httpKey.Retire(t.Context(), a), next()); err != nil {
			t.Fatal(err)
		}
		if err := old(); !strings.Contains(fmt.Sprint(err), "403") {
			t.Errorf("the token of the old password: %v", err)
		}
	})
}
