package postgres_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

func inAnHour() time.Time { return time.Now().Add(time.Hour) }

// quietly turns off statement logging, so that a test's setup does not appear in PostgreSQL's log.
var quietly = []string{`SET log_statement = 'none'`, `SET log_min_duration_statement = -1`}

func TestPostgres_Slow(t *testing.T) {
	t.Parallel()
	db := servertest.StartPostgres(t)
	db.CreateRotator(t, "rotator", "rotator-password")
	admin := targettest.Login("rotator", "rotator-password")
	subject := func(config map[string]string, username string, admin target.Value) targettest.Subject {
		return targettest.Subject{
			Kind: "postgresql", Target: postgres.New(), Config: config, Admin: admin, First: targettest.Login(username,
				"first-password"),
			Login: func(v target.Value) error {
				return db.Login(string(v["username"].Reveal()), string(v["password"].Reveal()))
			},
			Server:   targettest.Server{Port: db.Port, Stop: db.Stop, Start: db.Start, Log: db.Log},
			External: true,
		}
	}
	role := func(t *testing.T, name, password string) {
		db.Exec(t, append(quietly, fmt.Sprintf(`CREATE ROLE %s LOGIN PASSWORD '%s'`, pgQuote(name), password))...)
		db.AllowRotation(t, "rotator", pgQuote(name))
	}
	t.Run("single", func(t *testing.T) {
		targettest.Target(t, func(t *testing.T) targettest.Subject {
			name := targettest.HostileName()
			role(t, name, "first-password")
			s := subject(db.Config(), name, admin)
			s.Stride = 3
			return s
		})
	})
	t.Run("own password", func(t *testing.T) {
		targettest.Target(t, func(t *testing.T) targettest.Subject {
			name := targettest.HostileName()
			role(t, name, "first-password")
			s := subject(db.Config(), name, nil)
			s.Stride = 12
			return s
		})
	})
	t.Run("alternating", func(t *testing.T) {
		targettest.Target(t, func(t *testing.T) targettest.Subject {
			a, b := fmt.Sprintf("train_%d", targettest.NextID()), fmt.Sprintf("train_%d", targettest.NextID())
			role(t, a, "first-password")
			role(t, b, "second-password")
			s := subject(targettest.With(db.Config(), "mode", "alternating", "roles", a+","+b), a, admin)
			s.Overlap, s.Stride = true, 9
			return s
		})
	})
}

func pgQuote(name string) string {
	out := `"`
	for _, r := range name {
		if r == '"' {
			out += `"`
		}
		out += string(r)
	}
	return out + `"`
}

func TestOptions(t *testing.T) {
	targettest.Options(t, postgres.New(), map[string]string{
		"":                                      "",
		"host=":                                 "option host is missing",
		"port=0":                                "option port",
		"port=x":                                "option port",
		"tls=off":                               "option tls",
		"tls=disable ca=x":                      "option ca",
		"ca=x":                                  "no PEM certificate; give a file as ca=@FILE",
		"mode=both":                             "option mode",
		"mode=alternating":                      "takes two roles",
		"mode=alternating roles=a,a":            "takes two roles",
		"mode=alternating roles=a,b":            "",
		"mode=alternating roles=a,b username=c": "username is for mode=single",
		"roles=a,b":                             "for mode=alternating",
		"length=8":                              "option length",
		"username_field=password":               "the same field",
		"pasword_field=x":                       "unknown option pasword_field",
	})
}
