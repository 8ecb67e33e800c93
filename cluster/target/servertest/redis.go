package servertest

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"os"
	"strconv"
	"sync"
	"testing"

	"github.com/gomodule/redigo/redis"

	"github.com/hizo/hizo/crypto/testenv"
)

// Redis is a Redis server. It accepts only TLS connections, keeps its users in an ACL file, and
// logs at the level debug. HIZO_TEST_REDIS can name another program, such as valkey-server.
type Redis struct {
	server
	User, Password string // an administrator's credentials
}

var redisTemplate = sync.OnceValues(func() (*template, error) {
	daemon, err := program("redis-server", cmp.Or(os.Getenv("HIZO_TEST_REDIS"), "redis-server"))
	if err != nil {
		return nil, err
	}
	a, err := accountFor("redis")
	if err != nil {
		return nil, err
	}
	return newTemplate("redis", a, func(t *template) error {
		t.bin, t.password = daemon, rand.Text()
		hash := sha256.Sum256([]byte(t.password))
		acl := "user default off\nuser admin on #" + hex.EncodeToString(hash[:]) + " ~* &* +@all\n"
		return errors.Join(a.write(in(t.dir, "users.acl"), []byte(acl)), a.write(in(t.dir, "redis.conf"), nil),
			a.write(in(t.dir, "ca.crt"), []byte(t.ca)))
	})
})

// StartRedis starts a server for one test. It passes args, such as --sentinel, to redis-server. The
// server has a configuration file, so CONFIG REWRITE can persist the replication settings.
func StartRedis(t testing.TB, args ...string) *Redis {
	t.Helper()
	testenv.Integration(t, "redis-server")
	tpl, err := redisTemplate()
	must(t, err)
	s := &Redis{User: "admin", Password: tpl.password}
	s.CA = tpl.ca
	inner, err := tpl.launch("redis", "TERM", func(dir string, port int) []string {
		return append([]string{
			tpl.bin, in(dir, "redis.conf"), "--port", "0", "--tls-port", strconv.Itoa(port), "--bind", Host, "--dir",
			dir, "--aclfile", in(dir, "users.acl"),
			"--tls-cert-file", in(dir, "server.crt"), "--tls-key-file", in(dir, "server.key"), "--tls-auth-clients",
			"no",
			"--save", "", "--loglevel", "debug", "--daemonize", "no",
			"--tls-ca-cert-file", in(dir, "ca.crt"), "--tls-replication", "yes", "--tls-cluster", "yes",
			"--masteruser", s.User, "--masterauth", s.Password, "--repl-diskless-sync-delay", "0",
			"--shutdown-timeout", "0",
		}, args...)
	}, func(port int) error {
		return s.do(context.Background(), port, s.User, s.Password, func(redis.Conn) error { return nil })
	})
	must(t, err)
	s.server = *inner
	s.closeAfter(t)
	return s
}

// Config returns the options with which a target connects to the server.
func (s *Redis) Config() map[string]string {
	return map[string]string{"host": Host, "port": strconv.Itoa(s.Port), "tls": "verify-full", "ca": s.CA}
}

// Do runs one command as the administrator.
func (s *Redis) Do(t testing.TB, command string, args ...any) any {
	t.Helper()
	var response any
	err := s.do(t.Context(), s.Port, s.User, s.Password, func(c redis.Conn) (err error) {
		response, err = c.Do(command, args...)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return response
}

// Login returns nil if the server accepts the login, and otherwise its error.
func (s *Redis) Login(user, password string) error {
	return s.do(context.Background(), s.Port, user, password, func(redis.Conn) error { return nil })
}

// Try logs in as a user and runs one command.
func (s *Redis) Try(user, password, command string, args ...any) error {
	return s.do(context.Background(), s.Port, user, password, func(c redis.Conn) error {
		_, err := c.Do(command, args...)
		return err
	})
}

// Hold logs in and keeps the connection open. The returned function returns an error if the
// connection no longer works.
func (s *Redis) Hold(t testing.TB, user, password string) func() error {
	t.Helper()
	c, err := s.dial(t.Context(), s.Port, user, password)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() }) // the server may have closed the connection already
	return func() error {
		_, err := c.Do("PING")
		return err
	}
}

// do runs f on a new connection.
func (s *Redis) do(ctx context.Context, port int, user, password string, f func(redis.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	c, err := s.dial(ctx, port, user, password)
	if err != nil {
		return err
	}
	return errors.Join(f(c), c.Close())
}

func (s *Redis) dial(ctx context.Context, port int, user, password string) (redis.Conn, error) {
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM([]byte(s.CA))
	return redis.DialContext(ctx, "tcp4", Host+":"+strconv.Itoa(port),
		redis.DialUseTLS(true), redis.DialTLSConfig(&tls.Config{RootCAs: pool, ServerName: Name}),
		redis.DialUsername(user), redis.DialPassword(password), redis.DialReadTimeout(Timeout))
}
