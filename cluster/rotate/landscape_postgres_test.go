package rotate_test

import (
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
)

func loginOf(user, password string) target.Value {
	return target.Value{"username": secret.Copy([]byte(user)), "password": secret.Copy([]byte(password))}
}

func TestLandscapePostgreSQL(t *testing.T) {
	pg := servertest.StartPostgres(t)
	pg.Exec(t, "CREATE ROLE a LOGIN PASSWORD 'first'", "CREATE ROLE b LOGIN")
	options := pg.Config()
	options["mode"], options["roles"] = "alternating", "a,b"
	landscape{
		target: target.NewPostgres(), options: options, admin: loginOf(pg.User, pg.Password), first: loginOf("a", "first"),
		login: func(v target.Value) []error { return []error{pg.Login(string(v["username"].Reveal()), password(v))} },
	}.run(t)
}
