package mariadb_test

import (
	"fmt"
	"net"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/mariadb"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

func TestMariaDB(t *testing.T) {
	t.Parallel()
	db := servertest.StartMariaDB(t)
	// Give the administrator only the privileges that rotation requires.
	db.Exec(t, `SET SESSION sql_log_off = 1`, `INSTALL SONAME 'auth_ed25519'`,
		`CREATE USER rotator IDENTIFIED BY 'rotator-password'`,
		`GRANT CREATE USER ON *.* TO rotator`, `GRANT SELECT ON mysql.global_priv TO rotator`)
	subject := func(config map[string]string, username string) targettest.Subject {
		return targettest.Subject{
			Kind: "mariadb", Target: mariadb.New(), Config: config,
			Admin: targettest.Login("rotator", "rotator-password"), First: targettest.Login(username, "first-password"),
			Login: func(v target.Value) error {
				return db.Login(string(v["username"].Reveal()), string(v["password"].Reveal()))
			},
			Server:  targettest.Server{Port: db.Port, Stop: db.Stop, Start: db.Start, Log: db.Log},
			Overlap: true, External: true,
		}
	}
	account := func(t *testing.T, name, how string) {
		db.Exec(t, `SET SESSION sql_log_off = 1`, fmt.Sprintf("CREATE USER `%s`@'%%' IDENTIFIED %s", name, how))
	}
	t.Run("the target mysql names the target mariadb", func(t *testing.T) {
		s := subject(db.Config(), "train")
		a := target.Attempt{Config: s.Config, Admin: s.Admin, Old: s.First}
		_ = targettest.DryRunAndStage(t, mariadb.NewMySQL(), &a, "is MariaDB: use --target mariadb") // it checks the error
	})
	t.Run("dual", func(t *testing.T) {
		targettest.Target(t, func(t *testing.T) targettest.Subject {
			name := targettest.HostileName()
			account(t, name, "BY 'first-password'")
			return subject(db.Config(), name)
		})
	})
	t.Run("alternating", func(t *testing.T) {
		targettest.Target(t, func(t *testing.T) targettest.Subject {
			a, b := fmt.Sprintf("train_%d", targettest.NextID()), fmt.Sprintf("train_%d", targettest.NextID())
			account(t, a, "BY 'first-password'")
			account(t, b, "BY 'second-password'")
			s := subject(targettest.With(db.Config(), "mode", "alternating", "accounts", a+","+b), a)
			s.Stride = 4
			return s
		})
	})
	t.Run("ed25519", func(t *testing.T) {
		targettest.Target(t, func(t *testing.T) targettest.Subject {
			a, b := fmt.Sprintf("train_%d", targettest.NextID()), fmt.Sprintf("train_%d", targettest.NextID())
			account(t, a, "VIA ed25519 USING PASSWORD('first-password')")
			account(t, b, "VIA ed25519 USING PASSWORD('second-password')")
			s := subject(targettest.With(db.Config(), "mode", "alternating", "accounts", a+","+b, "plugin", "ed25519"),
				a)
			s.Stride = 8
			return s
		})
	})
}

// The MySQL driver buffers all packets of a response without a size limit, so the connection itself
// must limit the bytes received.
func TestResponseSizeIsLimited(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	const packets, size = 4, 1<<24 - 1
	sent := make(chan error)
	go func() {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		packet := append([]byte{0xFF, 0xFF, 0xFF, 0}, make([]byte, size)...)
		for ; err == nil && packet[3] < packets; packet[3]++ {
			_, err = conn.Write(packet)
		}
		_ = conn.Close()
		sent <- err
	}()
	_, err = mariadb.NewMySQL().Stage(t.Context(), target.Attempt{
		Config: map[string]string{"host": l.Addr().String()}, Admin: targettest.Login("rotator", "password"),
	})
	if complete := <-sent == nil; complete || err == nil {
		t.Errorf("the node has read the whole response: %t; the step's error: %v", complete, err)
	}
}

func TestOptions(t *testing.T) {
	targettest.Options(t, mariadb.New(), map[string]string{
		"":                            "",
		"plugin=ed25519":              "for mode=alternating",
		"mode=alternating accounts=a": "takes two accounts",
		"mode=alternating accounts=a,b plugin=ed25519": "",
		"mode=dual accounts=a,b":                       "for mode=alternating",
	})
}
