package testbed

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// Redis is a Redis server whose passwords the cluster rotates. It runs in the clients' network
// namespace, so every node reaches it over the bridge, and no fault cuts it off.
type Redis struct {
	Password string // password of the Redis user "admin"
	cmd      *exec.Cmd
}

// The address at which the nodes and clients reach Redis.
const (
	RedisHost = "10.77.0.254"
	RedisPort = "6379"
	redisPort = 6379
)

const redisTimeout = 5 * time.Second

// StartRedis starts Redis. It returns a *MissingError if the program is not installed.
func StartRedis(ctx context.Context, dir string) (*Redis, error) {
	program, err := exec.LookPath("redis-server")
	if err != nil {
		return nil, &MissingError{"redis-server (Debian's package redis-server)"}
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	r := &Redis{Password: rand.Text()}
	hash := sha256.Sum256([]byte(r.Password))
	acl := filepath.Join(dir, "users.acl")
	if err := os.WriteFile(acl,
		[]byte("user default off\nuser admin on #"+hex.EncodeToString(hash[:])+" ~* &* +@all\n"), 0o600); err != nil {
		return nil, err
	}
	r.cmd = exec.Command(program, "--bind", RedisHost, "--port", RedisPort, "--dir", dir, "--aclfile", acl, "--save",
		"", "--daemonize", "no",
		"--logfile", filepath.Join(dir, "log"))
	r.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := r.cmd.Start(); err != nil {
		return nil, err
	}
	return r, Await(ctx, "Redis responds", func(ctx context.Context) error { return r.Login(ctx, "admin", r.Password) })
}

func connect(ctx context.Context, user, password string) (redis.Conn, error) {
	return redis.DialContext(ctx, "tcp", RedisHost+":"+RedisPort, redis.DialUsername(user),
		redis.DialPassword(password),
		redis.DialConnectTimeout(redisTimeout), redis.DialReadTimeout(redisTimeout),
		redis.DialWriteTimeout(redisTimeout))
}

// Do runs a command as the administrator.
func (r *Redis) Do(ctx context.Context, command string, args ...any) (any, error) {
	c, err := connect(ctx, "admin", r.Password)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return redis.DoContext(c, ctx, command, args...)
}

// Login returns nil if the server accepts the user's password.
func (r *Redis) Login(ctx context.Context, user, password string) error {
	c, err := connect(ctx, user, password)
	if err != nil {
		return err
	}
	return c.Close()
}

// RedisAdmin is the path at which SetUpRotation stores the credential of Redis's administrator.
const RedisAdmin = "rotator"

// SetUpRotation creates a Redis user, stores its credential as vault/path, and makes the cluster
// rotate it. It returns the user's first password.
func (r *Redis) SetUpRotation(ctx context.Context, c *client.Client, vault, path, user string) (string, error) {
	first := rand.Text()
	if _, err := r.Do(ctx, "ACL", "SETUSER", user, "on", ">"+first, "+ping"); err != nil {
		return "", err
	}
	for path, fields := range map[string]map[string][]byte{
		RedisAdmin: {"username": []byte("admin"), "password": []byte(r.Password)},
		path:       {"username": []byte(user), "password": []byte(first)},
	} {
		if _, err := c.Secrets().Put(ctx, &hizov1.PutRequest{Vault: vault, Path: path, Fields: fields}); err != nil {
			return "", err
		}
	}
	_, err := c.Rotations().Set(ctx, &hizov1.SetRotationRequest{
		Vault: vault, Path: path, Target: "redis", EverySeconds: 24 * 3600,
		Options: map[string]string{
			"host": RedisHost, "port": RedisPort, "tls": "disable", "admin": vault + "/" + RedisAdmin,
		},
	})
	return first, err
}

// Users returns the names of all users.
func (r *Redis) Users(ctx context.Context) ([]string, error) {
	return redis.Strings(r.Do(ctx, "ACL", "USERS"))
}

// Passwords returns the hashes of a user's passwords.
func (r *Redis) Passwords(ctx context.Context, user string) ([]string, error) {
	got, err := redis.Values(r.Do(ctx, "ACL", "GETUSER", user))
	if err != nil {
		return nil, err
	}
	for i := 0; i+1 < len(got); i += 2 { // the reply alternates between field names and values
		if key, _ := redis.String(got[i], nil); key == "passwords" {
			return redis.Strings(got[i+1], nil)
		}
	}
	return nil, fmt.Errorf("the response to ACL GETUSER %s has no passwords", user)
}

// Close stops Redis.
func (r *Redis) Close() error {
	_ = r.cmd.Process.Kill()
	_ = r.cmd.Wait() // Wait always returns an error here, because the process was killed
	return nil
}
