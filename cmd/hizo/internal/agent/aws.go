package agent

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/memo"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/sockapi"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// AWSConfig configures the endpoint from which AWS SDKs get an access key.
type AWSConfig struct {
	Listen string `yaml:"listen"` // a loopback address with its port
	// Secret names the secret, as VAULT/PATH. The secret must have the fields access_key_id and
	// secret_access_key.
	Secret    string `yaml:"secret"`
	TokenFile string `yaml:"token_file"` // holds the Authorization header that SDKs send; created if missing
	// Users lists the local users who are allowed to connect, by name or ID. "*" allows anyone who
	// has the token in TokenFile. The default is the agent's user.
	Users    []string `yaml:"users"`
	Lifetime Duration `yaml:"lifetime"` // how long a served access key is valid; default 30m

	secret   name.Resource
	lifetime time.Duration
	allowed  localUsers
}

const (
	// minKeyLeft is the minimum remaining lifetime of an access key that the agent serves. It must
	// exceed 15 minutes: if a key has less than that left, boto3 refreshes it before every request.
	minKeyLeft = 16 * time.Minute
	minToken   = 16 // minimum length of the authorization token, in characters
)

func (c *AWSConfig) check() (err error) {
	if err := checkLoopback(c.Listen); err != nil {
		return err
	}
	if c.secret, err = name.ParseResource(c.Secret); err != nil {
		return fmt.Errorf("secret: %w", err)
	}
	if c.TokenFile == "" {
		return errors.New("token_file is missing")
	}
	if c.lifetime = c.Lifetime.or(30 * time.Minute); c.lifetime < minKeyLeft+time.Minute || c.lifetime > time.Hour {
		return errors.New("lifetime must be from 17m to 1h: SDKs refresh the key up to 15 minutes early, and a rotation must wait until the key expires")
	}
	c.allowed, err = lookupUsers(c.Users, true)
	return err
}

// awsCredentials is the response that SDKs expect (AWS SDKs and Tools Reference Guide, "Container
// credential provider").
type awsCredentials struct {
	AccessKeyID     string `json:"AccessKeyId"`
	SecretAccessKey string `json:"SecretAccessKey"`
	Token           string `json:"Token"` // always empty, but boto3 fails if the field is missing
	Expiration      string `json:"Expiration"`

	version uint32
}

// accessKey returns the AWS access key stored in a secret, with an expiry time. The cluster records
// that expiry, and no rotation invalidates the key before then.
func (s *secrets) accessKey(
	ctx context.Context, secret name.Resource, lifetime time.Duration,
) (*memo.Entry[awsCredentials], error) {
	<-s.tried
	return s.keys.Get(ctx, secret, func() (awsCredentials, time.Duration, error) {
		got, err := inject.Fetch(s.baseCtx, s.cluster.Secrets(), inject.Request{
			Execution: s.execution, Lifetime: lifetime,
			References: []name.Reference{
				{Resource: secret, Field: "access_key_id"}, {Resource: secret, Field: "secret_access_key"},
			},
		})
		if err != nil {
			return awsCredentials{}, s.noteResult(err), err
		}
		defer got.Wipe()
		return awsCredentials{
			AccessKeyID: string(got.Values[0].Value.Reveal()), SecretAccessKey: string(got.Values[1].Value.Reveal()),
			Expiration: got.Until.UTC().Format(time.RFC3339), version: got.Values[0].Version,
		}, max(keepAtLeast, min(s.noteResult(nil), time.Until(got.Until)-minKeyLeft)), nil
	})
}

// listen starts the credential server. It also returns the environment variables that point an AWS
// SDK to the server.
func (c *AWSConfig) listen(s *secrets, log *slog.Logger) (*http.Server, map[string]string, error) {
	token, err := c.token()
	if err != nil {
		return nil, nil, fmt.Errorf("aws: token_file: %w", err)
	}
	l, err := net.Listen("tcp", c.Listen)
	if err != nil {
		return nil, nil, fmt.Errorf("aws: %w", err)
	}
	server := newServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if peerOf(r) == nil || subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte(token)) != 1 {
			w.Header().Set("Connection", "close")
			sockapi.Fail(w, sockapi.Denied("run as one of aws.users of the agent, and set AWS_CONTAINER_AUTHORIZATION_TOKEN to the content of aws.token_file"))
		} else if key, err := s.accessKey(r.Context(), c.secret, c.lifetime); err != nil {
			sockapi.Fail(w, err)
		} else {
			sockapi.Reply(w, http.StatusOK, key.Value)
		}
	}), log)
	server.ReadTimeout = headerTimeout
	log.Info("the endpoint for AWS SDKs is ready", slog.String("address", l.Addr().String()))
	go serve(server, newLimitListener(l, c.allowed.user, func(uid uint32) int {
		if uid == unknownUID {
			return maxOfUser
		}
		return maxOnDemand
	}), log)
	return server, map[string]string{
		"AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://" + l.Addr().String() + "/",
		"AWS_CONTAINER_AUTHORIZATION_TOKEN":  token,
	}, nil
}

// token reads the authorization token from TokenFile, or creates it. The token must survive a
// restart of the agent, because running jobs still use it.
func (c *AWSConfig) token() (string, error) {
	text, err := os.ReadFile(c.TokenFile)
	if errors.Is(err, fs.ErrNotExist) {
		text = []byte(rand.Text()) // boto3 rejects a file that ends with a newline
		err = atomicfile.Write(c.TokenFile, text)
	}
	token := strings.TrimSpace(string(text))
	if err == nil && len(token) < minToken {
		err = fmt.Errorf("the token has fewer than %d characters: delete the file to get a new one", minToken)
	}
	return token, err
}
