package servertest

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"slices"
	"strconv"
	"testing"
)

// PasswordAPI is a service whose users log in with a password. Its administrator is called "admin".
type PasswordAPI struct {
	API
	// Authorize returns the Authorization header for a user, or the error of the login.
	Authorize func(user, password string) (string, error)
}

// Request sends a request with the given Authorization header, and returns the decoded response. A
// status other than 2xx is returned as an error.
func (s *PasswordAPI) Request(authorization, method, path string, body map[string]any) (map[string]any, error) {
	return s.request(authorization, method, path, body)
}

// cheapHashes is a Python module that runs at startup and lowers the cost of password hashing.
// MLflow and Airflow both hash passwords with Werkzeug's scrypt, whose default cost would add
// minutes to the tests.
const cheapHashes = `
from werkzeug import security
generate = security.generate_password_hash
security.generate_password_hash = lambda password, **_: generate(password, method="scrypt:256:8:1")
`

// startPython starts a service that is installed in a Python environment. The `settings` argument
// lists its environment variables. The `commands` callback returns one argument list per command.
// The last command runs the server, and the ones before it are setup steps.
func (s *PasswordAPI) startPython(
	t testing.TB, bin, password string, settings []string, commands func(dir string) [][]string,
) {
	t.Helper()
	tpl, err := newTemplate("python", currentAccount(), func(tpl *template) error {
		return tpl.write(in(tpl.dir, "sitecustomize.py"), []byte(cheapHashes))
	})
	must(t, err)
	t.Cleanup(func() { must(t, tpl.supervisor.close()) })
	var authorization string
	s.authorization = func() string { return authorization }
	s.launch(t, tpl, "python", func(dir string) []string {
		env := slices.Concat([]string{"-C", dir, "HOME=" + dir, "PYTHONPATH=" + dir}, settings, []string{bin})
		all := commands(dir)
		for _, args := range all[:len(all)-1] {
			must(t, tpl.run("env", slices.Concat(env, args)...))
		}
		return slices.Concat([]string{"env"}, env, all[len(all)-1])
	}, func() (err error) {
		authorization, err = s.Authorize("admin", password)
		return err
	})
}

// StartMLflow starts the MLflow server that is installed in the directory $HIZO_TEST_MLFLOW, with
// basic authentication enabled. Users have no permissions by default.
func StartMLflow(t testing.TB) *PasswordAPI {
	t.Helper()
	bin, s, password := suiteProgram(t, "ml-services", "HIZO_TEST_MLFLOW", "mlflow"), new(PasswordAPI), rand.Text()
	s.Authorize = func(user, password string) (string, error) {
		header := "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
		_, err := s.request(header, "GET", "/api/2.0/mlflow/users/current", nil)
		return header, err
	}
	s.startPython(t, bin, password, []string{
		"MLFLOW_AUTH_CONFIG_PATH=auth.ini", "MLFLOW_AUTH_ADMIN_PASSWORD=" + password,
		"MLFLOW_FLASK_SERVER_SECRET_KEY=" + rand.Text(), "MLFLOW_SERVER_ENABLE_JOB_EXECUTION=false",
		"MLFLOW_DISABLE_TELEMETRY=true",
	}, func(dir string) [][]string {
		must(t, currentAccount().write(in(dir, "auth.ini"), []byte(
			"[mlflow]\ndefault_permission = NO_PERMISSIONS\ndatabase_uri = sqlite:///auth.db\nadmin_username = admin\n")))
		return [][]string{{
			"server", "--app-name=basic-auth", "--backend-store-uri=sqlite:///mlflow.db", "--workers=1",
			"--host=" + Host, "--port=" + strconv.Itoa(s.Port),
			"--uvicorn-opts=--ssl-certfile=server.crt --ssl-keyfile=server.key",
		}}
	})
	return s
}

// StartAirflow starts the API server of the Airflow in the directory $HIZO_TEST_AIRFLOW, with the
// FAB auth manager.
func StartAirflow(t testing.TB) *PasswordAPI {
	t.Helper()
	bin, s, password := suiteProgram(t, "ml-services", "HIZO_TEST_AIRFLOW", "airflow"), new(PasswordAPI), rand.Text()
	s.Authorize = func(user, password string) (string, error) {
		response, err := s.request("", "POST", "/auth/token", map[string]any{"username": user, "password": password})
		return fmt.Sprint("Bearer ", response["access_token"]), err
	}
	s.startPython(t, bin, password, []string{
		"AIRFLOW__CORE__AUTH_MANAGER=airflow.providers.fab.auth_manager.fab_auth_manager.FabAuthManager",
		"AIRFLOW__CORE__LOAD_EXAMPLES=false",
		// Disable the login rate limit. Its default of five failed logins in 40 seconds is enough
		// for a rotation, but not for these tests.
		"AIRFLOW__FAB__AUTH_RATE_LIMITED=false",
	}, func(string) [][]string {
		return [][]string{
			{"db", "migrate"},
			{"users", "create", "-u", "admin", "-p", password, "-r", "Admin", "-f", "A", "-l", "A", "-e", "a@example.com"},
			{
				"api-server", "--apps=core", "--workers=1", "--host=" + Host, "--port=" + strconv.Itoa(s.Port),
				"--ssl-cert=server.crt", "--ssl-key=server.key",
			},
		}
	})
	return s
}
