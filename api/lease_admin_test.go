package api_test

import (
	"strings"
	"sync"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

// The functions in this file are subtests of TestLeases_Slow.

// putAdmin stores an admin secret at `path`. Its user name is the given database role, and its
// password is "admin".
func (l *leases) putAdmin(path, role string) {
	l.t.Helper()
	l.must(l.Engineer.Secrets().Put(l.t.Context(), &hizov1.PutRequest{
		Vault: "ml", Path: path, Fields: map[string][]byte{"username": []byte(role), "password": []byte("admin")},
	}))
}

// putRole stores the lease role ml/db with further options.
func (l *leases) putRole(admin string, options ...string) (*hizov1.LeaseRole, error) {
	return l.Engineer.Leases().PutRole(l.t.Context(), &hizov1.PutLeaseRoleRequest{
		Vault: "ml", Name: "db", Kind: "postgresql", Config: targettest.With(l.pg.Config(), options...),
		Admin: "ml/" + admin,
	})
}

// leasesOfReplacedAdmins tests leases whose database admin is replaced by another one. That is
// difficult for two reasons. Since PostgreSQL 16, only the creator of a role can alter it (seen on
// 18.6; "Role Attributes" in the manual). In all versions, only the grantor can revoke a privilege
// ("REVOKE").
func leasesOfReplacedAdmins(t *testing.T, l *leases) {
	l.pg.Exec(t, `CREATE TABLE shared (); CREATE ROLE one LOGIN CREATEROLE PASSWORD 'admin';
		CREATE ROLE two LOGIN CREATEROLE PASSWORD 'admin';
		GRANT SELECT ON shared TO one, two, hizo_leases WITH GRANT OPTION;
		CREATE ROLE leaving LOGIN PASSWORD 'admin' IN ROLE hizo_leases; ALTER ROLE leaving SET role = hizo_leases`)
	put := func(admin string) { l.must(l.putRole(admin, "creation", `GRANT SELECT ON shared TO {{name}}`)) }
	for _, c := range []struct {
		path, creator string
		replace       func()
	}{
		{"replaced", "one", func() { l.putAdmin("replaced", "two"); l.putAdmin("replaced", "two") }},
		{"deleted", "leaving", func() {
			put("pg-admin")
			l.must(l.Engineer.Secrets().Delete(t.Context(),
				&hizov1.ChangeVersionsRequest{Vault: "ml", Path: "deleted"}))
		}},
		{"dropped", "leaving", func() { put("pg-admin"); l.pg.Exec(t, `DROP ROLE leaving`) }},
	} {
		t.Log("the administrator is", c.path)
		l.putAdmin(c.path, c.creator)
		put(c.path)
		got := l.mustIssue()
		c.replace()
		l.must(l.train.Leases().Renew(t.Context(), &hizov1.RenewLeaseRequest{Id: got.Id}))
		l.must(l.train.Leases().Revoke(t.Context(), &hizov1.RevokeLeasesRequest{Id: got.Id}))
		l.awaitUsers()
	}
}

// leasesOfABurst tests issuing many leases at once, which can fail in two ways on PostgreSQL 15 and
// 18.6. If two concurrent transactions grant privileges on the same object, the later one fails
// (SQLSTATE XX000). Logins beyond a role's CONNECTION LIMIT are rejected (SQLSTATE 53300).
func leasesOfABurst(t *testing.T, l *leases) {
	servertest.ServersSuite(t)
	l.pg.Exec(t, `CREATE SCHEMA burst; CREATE TABLE burst.samples ();
		GRANT USAGE ON SCHEMA burst TO hizo_leases WITH GRANT OPTION;
		GRANT SELECT ON burst.samples TO hizo_leases WITH GRANT OPTION; ALTER ROLE maker CONNECTION LIMIT 7`)
	defer l.pg.Exec(t, `ALTER ROLE maker CONNECTION LIMIT -1`)
	l.must(l.putRole("pg-admin", "creation",
		`GRANT USAGE ON SCHEMA burst TO {{name}}; GRANT SELECT ON ALL TABLES IN SCHEMA burst TO {{name}}`))
	var jobs sync.WaitGroup
	for range 64 {
		jobs.Go(func() {
			if _, err := l.issue(t.Context(), l.train, "db"); err != nil {
				t.Error(err)
			}
		})
	}
	jobs.Wait()
	if got := l.pg.Query(t, `SELECT count(*) FROM pg_roles
		WHERE rolcanlogin AND rolname LIKE 'hizo%'
		AND has_table_privilege(oid, 'burst.samples', 'SELECT')`); got[0] != "64" {
		t.Errorf("%s users can read the table", got)
	}
	l.must(l.Engineer.Leases().Revoke(t.Context(), &hizov1.RevokeLeasesRequest{Role: "ml/db"}))
	l.awaitUsers()
}

// leaseRoleDryRun checks that a lease role is rejected if its database users could not be dropped.
// Dropping a user runs REASSIGN OWNED, which needs membership in the new owner role even if the
// user owns no objects (PostgreSQL 15 and 18.6, "REASSIGN OWNED").
func leaseRoleDryRun(t *testing.T, l *leases) {
	l.pg.Exec(t, `CREATE ROLE team`)
	if _, err := l.putRole("pg-admin", "owner", "team"); apitest.Reason(err) != hizov1.ReasonInvalid ||
		!strings.Contains(err.Error(), "needs membership in team") {
		t.Errorf("a role whose users cannot be dropped: %v", err)
	}
	stored, err := l.Engineer.Leases().GetRole(t.Context(), &hizov1.LeaseRoleRequest{Vault: "ml", Name: "db"})
	if err != nil || stored.GetConfig()["owner"] != "" {
		t.Errorf("the rejected role was stored: %v, %v", stored, err)
	}
	if got, err := l.putRole("absent"); err != nil || !strings.Contains(got.GetWarning(), "ml/absent") {
		t.Errorf("a role without its administrator's secret: %v, %v", got, err)
	}
	l.pg.Exec(t, `GRANT team TO hizo_leases`)
	if got, err := l.putRole("pg-admin", "owner", "team"); err != nil || got.GetWarning() != "" {
		t.Errorf("after the grant: %v, %v", got, err)
	}
}
