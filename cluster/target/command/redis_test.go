package command_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/uuid"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/command"
	"github.com/hizo/hizo/cluster/target/redis"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/crypto/testenv"
)

// asProgram is the argument that makes this test binary act as the program of a "command" target.
const asProgram = "rotate-redis"

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == asProgram {
		os.Exit(rotateRedis(os.Stdin))
	}
	os.Exit(m.Run())
}

// rotateRedis is a rotation program as an administrator would write one. It reads the JSON input
// that docs/reference/rotation-targets.md describes, and changes a Redis user.
func rotateRedis(r io.Reader) int {
	var in struct {
		Stage   string
		Attempt uuid.UUID
		Params  map[string]string
		Admin   map[string][]byte
		Old     map[string][]byte
		New     map[string][]byte
	}
	if err := json.NewDecoder(r).Decode(&in); err != nil {
		return 1
	}
	named := func(fields map[string][]byte) target.Value {
		if fields == nil {
			return nil
		}
		return targettest.Login(in.Params["username"], string(fields["password"]))
	}
	a := target.Attempt{
		ID: in.Attempt, Config: maps.Clone(in.Params), Admin: target.Value{}, Old: named(in.Old), New: named(in.New),
	}
	delete(a.Config, "username")
	for name, b := range in.Admin {
		a.Admin[name] = secret.Copy(b)
	}
	to := redis.New()
	calls := map[string]func(context.Context, target.Attempt) error{
		"apply": to.Apply, "verify": to.Verify, "retire": to.Retire, "fence": to.Fence,
	}
	switch err := calls[in.Stage](context.Background(), a); {
	case err == nil:
		return 0
	case errors.Is(err, target.ErrPermanent):
		return 65
	}
	return 1
}

// A program that rotates a real Redis user passes the target conformance suite. This shows that its
// stdin has all the input it needs, and that its exit codes are interpreted correctly.
func TestCommandRedis(t *testing.T) {
	t.Parallel()
	db := servertest.StartRedis(t)
	db.Do(t, "ACL", "SETUSER", "rotator", "on", ">rotator-password",
		"+acl|getuser", "+acl|setuser", "+acl|deluser", "+acl|save", "+client|list", "+client|kill", "+client|setname")
	p := newProgram(t, "", func(c *command.Program) {
		c.Path, c.Args = ownBinary(t, filepath.Dir(c.Path)), []string{asProgram}
	})
	targettest.Target(t, func(t *testing.T) targettest.Subject {
		name := fmt.Sprintf("command%d", targettest.NextID())
		db.Do(t, "ACL", "SETUSER", name, "on", ">first-password", "~iris:*", "+@read")
		db.Do(t, "ACL", "SAVE")
		config := map[string]string{"command": "mint", "field": "password", "param_username": name}
		for k, v := range db.Config() {
			config["param_"+k] = v
		}
		return targettest.Subject{
			Kind: "command", Target: p.Target, Config: config,
			Admin: targettest.Login("rotator", "rotator-password"),
			First: target.Value{"password": secret.Copy([]byte("first-password"))},
			Login: func(v target.Value) error { return db.Login(name, string(v["password"].Reveal())) },
			Through: func(config map[string]string, port int) map[string]string {
				through := maps.Clone(config)
				through["param_port"] = fmt.Sprint(port)
				return through
			},
			Server:  targettest.Server{Port: db.Port, Stop: db.Stop, Start: db.Start, Log: db.Log},
			Overlap: true, External: true, Stride: 3, // Stride saves time, because each call starts a process
		}
	})
}

// ownBinary copies this test binary into a directory that is readable by the OS user that runs the
// rotation program.
func ownBinary(t *testing.T, dir string) string {
	t.Helper()
	own, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(own)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "rotate")
	testenv.WriteProgram(t, path, program)
	return path
}
