package servertest

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-ldap/ldap/v3"

	"github.com/hizo/hizo/crypto/testenv"
)

// LDAP is an OpenLDAP server (slapd) for tests, with the base DN o=test. It logs each operation.
// Accounts can change their own passwords, and the LDAPRotator account can change any password. The
// LDAPLockout policy locks an account after two failed logins in a row. Two name prefixes restrict
// an account further:
//
//   - "cn=remote": the account can log in only from the address LDAPRemote.
//   - "cn=fixed": only root can change the account's password.
type LDAP struct {
	server
	startTLS bool
}

// DNs of the entries that every primary starts with. The password of LDAPRotator is LDAPPassword.
const (
	LDAPRotator  = "cn=rotator,o=test"
	LDAPPassword = "rotator-password"
	LDAPLockout  = "cn=lockout,o=test"
	ldapRoot     = "cn=root,o=test"
)

const slapdConfig = `include /etc/ldap/schema/core.schema
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload syncprov
moduleload ppolicy
moduleload pw-sha2
TLSCertificateFile DIR/server.crt
TLSCertificateKeyFile DIR/server.key
database mdb
suffix o=test
rootdn ` + ldapRoot + `
rootpw ` + LDAPPassword + `
directory DIR
dbnosync
access to dn.regex=^cn=remote attrs=userPassword by dn.exact=` + LDAPRotator + ` write by anonymous peername.ip=` +
	LDAPRemote + ` auth
access to dn.regex=^cn=fixed attrs=userPassword by users read by anonymous auth
access to attrs=userPassword by dn.exact=` + LDAPRotator + ` write by self write by anonymous auth
access to * by users read
include DIR/role.conf
overlay syncprov
overlay ppolicy
`

var ldapTemplate = sync.OnceValues(func() (*template, error) {
	daemon, err := program("slapd", "slapd", "/usr/sbin")
	if err != nil {
		return nil, err
	}
	return newTemplate("ldap", account{os.Getuid(), os.Getgid()}, func(t *template) error {
		t.bin = daemon
		return t.write(in(t.dir, "ca.crt"), []byte(t.ca))
	})
})

// StartLDAP starts a primary LDAP server for one test. The server uses StartTLS if startTLS is
// true, and implicit TLS (ldaps) otherwise.
func StartLDAP(t testing.TB, startTLS bool) *LDAP {
	t.Helper()
	testenv.Integration(t, "slapd")
	s := launchLDAP(t, startTLS, nil)
	s.add(t, "o=test", map[string][]string{"objectClass": {"organization"}})
	s.add(t, LDAPLockout, map[string][]string{
		"objectClass": {"device", "pwdPolicy"}, "pwdAttribute": {"userPassword"}, "pwdLockout": {"TRUE"},
		"pwdMaxFailure": {"2"},
	})
	s.Account(t, "rotator", "", LDAPPassword)
	return s
}

// Replica starts a replica of s, using OpenLDAP's syncrepl replication.
func (s *LDAP) Replica(t testing.TB) *LDAP {
	t.Helper()
	return launchLDAP(t, s.startTLS, s)
}

func launchLDAP(t testing.TB, startTLS bool, primary *LDAP) *LDAP {
	t.Helper()
	tpl, err := ldapTemplate()
	must(t, err)
	s := &LDAP{startTLS: startTLS}
	s.CA = tpl.ca
	inner, err := tpl.launch("ldap", "TERM", func(dir string, port int) []string {
		s.Port = port
		must(t, tpl.write(in(dir, "slapd.conf"), []byte(strings.ReplaceAll(slapdConfig, "DIR", dir))))
		ldapRole(t, dir, primary)
		return []string{tpl.bin, "-f", in(dir, "slapd.conf"), "-h", s.url(), "-d", "stats"}
	}, func(int) error { return s.Login(ldapRoot, LDAPPassword) })
	must(t, err)
	s.server = *inner
	s.closeAfter(t)
	return s
}

func ldapRole(t testing.TB, dir string, primary *LDAP) {
	t.Helper()
	var text []byte
	if primary != nil {
		text = fmt.Appendf(nil,
			"syncrepl rid=1 provider=%s type=refreshAndPersist retry=\"1 +\" searchbase=o=test bindmethod=simple binddn=%s credentials=%s tls_cacert=%s\n",
			primary.url(), ldapRoot, LDAPPassword, in(dir, "ca.crt"))
	}
	must(t, os.WriteFile(in(dir, "role.conf"), text, 0o600))
}

// Follow restarts the server as a replica of the given server. If the argument is nil, it restarts
// as a primary.
func (s *LDAP) Follow(t testing.TB, primary *LDAP) {
	t.Helper()
	s.Stop(t)
	ldapRole(t, s.process.dir, primary)
	s.Start(t)
}

// Lag simulates replication lag: it restarts the server as a replica that cannot reach its primary.
// Call Follow to resume replication.
func (s *LDAP) Lag(t testing.TB) {
	t.Helper()
	s.Follow(t, &LDAP{server: server{Port: 1}})
}

// HostPort returns the server's address, for use in a target's "host" and "verify_at" options.
func (s *LDAP) HostPort() string { return net.JoinHostPort(Host, strconv.Itoa(s.Port)) }

func (s *LDAP) url() string {
	if s.startTLS {
		return "ldap://" + s.HostPort()
	}
	return "ldaps://" + s.HostPort()
}

// Config returns the options with which a target connects to the server.
func (s *LDAP) Config() map[string]string {
	config := map[string]string{"host": Host, "port": strconv.Itoa(s.Port), "ca": s.CA}
	if s.startTLS {
		config["starttls"] = "yes"
	}
	return config
}

// Account creates an account whose userPassword attribute has the given values, and returns its DN.
// The policy argument is LDAPLockout or empty.
func (s *LDAP) Account(t testing.TB, name, policy string, values ...string) string {
	t.Helper()
	dn := "cn=" + ldap.EscapeDN(name) + ",o=test"
	attributes := map[string][]string{"objectClass": {"person"}, "sn": {name}}
	if policy != "" {
		attributes["pwdPolicySubentry"] = []string{policy}
	}
	s.add(t, dn, attributes)
	// Add the passwords one at a time, because OpenLDAP's password policy module accepts only one
	// per request.
	for _, value := range values {
		r := ldap.NewModifyRequest(dn, nil)
		r.Add("userPassword", []string{value})
		must(t, s.do(Host, ldapRoot, LDAPPassword, func(c *ldap.Conn) error { return c.Modify(r) }))
	}
	return dn
}

func (s *LDAP) add(t testing.TB, dn string, attributes map[string][]string) {
	t.Helper()
	r := ldap.NewAddRequest(dn, nil)
	for name, values := range attributes {
		r.Attribute(name, values)
	}
	must(t, s.do(Host, ldapRoot, LDAPPassword, func(c *ldap.Conn) error { return c.Add(r) }))
}

// Values returns an attribute of an entry, or nil if there is no such entry.
func (s *LDAP) Values(t testing.TB, dn, attribute string) (values []string) {
	t.Helper()
	must(t, s.do(Host, ldapRoot, LDAPPassword, func(c *ldap.Conn) error {
		found, err := c.Search(&ldap.SearchRequest{
			BaseDN: dn, Filter: "(objectClass=*)", Attributes: []string{attribute},
		})
		if err == nil {
			values = found.Entries[0].GetAttributeValues(attribute)
		} else if ldap.IsErrorWithCode(err, ldap.LDAPResultNoSuchObject) {
			return nil
		}
		return err
	}))
	return values
}

// Await waits until the account with the given DN has replicated to this server and has a password.
func (s *LDAP) Await(t testing.TB, dn string) {
	t.Helper()
	for deadline := time.Now().Add(Timeout); len(s.Values(t, dn,
		"userPassword")) == 0; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%s does not reach the replica\n%s", dn, s.process.tail())
		}
	}
}

// Login returns nil if the server accepts the login, and otherwise its error.
func (s *LDAP) Login(dn, password string) error { return s.LoginFrom(Host, dn, password) }

// LDAPRemote is the source address that tests use to simulate a login from another machine.
const LDAPRemote = "127.0.0.2"

// LoginFrom is like Login, but uses the given loopback address as the source address.
func (s *LDAP) LoginFrom(from, dn, password string) error {
	return s.do(from, dn, password, func(*ldap.Conn) error { return nil })
}

func (s *LDAP) do(from, dn, password string, f func(*ldap.Conn) error) error {
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM([]byte(s.CA))
	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, Timeout: Timeout}
	c, err := ldap.DialURL(s.url(), ldap.DialWithDialer(dialer),
		ldap.DialWithTLSConfig(&tls.Config{RootCAs: pool, ServerName: Name}))
	if err != nil {
		return err
	}
	defer c.Close()
	c.SetTimeout(Timeout)
	if err := c.Bind(dn, password); err != nil {
		return err
	}
	return f(c)
}
