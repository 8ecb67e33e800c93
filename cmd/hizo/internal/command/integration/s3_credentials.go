package integration

import (
	"encoding/json"
	"errors"
	"os"
	"time"

	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/joblogin"
	"github.com/hizo/hizo/cmd/hizo/internal/launch"
)

// Bounds of an access key's lifetime. The minimum must exceed 15 minutes: if a key has less than
// that left, boto3 refreshes it before every request. The maximum is the cluster's limit.
const (
	minKeyLifetime = 16 * time.Minute
	maxKeyLifetime = time.Hour
)

type s3CredentialsCmd struct {
	Secret   cli.SecretName `arg:"" name:"vault/path" help:"Secret that contains the fields access_key_id and secret_access_key."`
	Lifetime time.Duration  `default:"30m" help:"Lifetime of the key, from 16m to 1h. The key stays valid for this long during a rotation."`

	joblogin.Federated
}

// processCredentials is the output of a credential_process (AWS SDKs and Tools Reference Guide,
// "Process credential provider").
type processCredentials struct {
	Version         int    `json:"Version"`
	AccessKeyID     string `json:"AccessKeyId"`
	SecretAccessKey string `json:"SecretAccessKey"`
	Expiration      string `json:"Expiration"`
}

func (c *s3CredentialsCmd) Run(s *cli.Session) error {
	if c.Lifetime < minKeyLifetime || c.Lifetime > maxKeyLifetime {
		return errors.New("--lifetime must be from 16m to 1h: SDKs refresh the key up to 15 minutes early, and a rotation must wait until the key expires")
	}
	launch.HardenProcess()
	if c.AWS {
		// An AWS profile runs this command. Logging in with that profile would run it again, without end.
		if err := errors.Join(os.Unsetenv("AWS_PROFILE"), os.Unsetenv("AWS_DEFAULT_PROFILE"),
			os.Setenv("AWS_CONFIG_FILE", os.DevNull), os.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull)); err != nil {
			return err
		}
	}
	login := joblogin.Job{Federated: c.Federated}
	_, injector, err := login.Start(s, false)
	if err != nil {
		return err
	}
	where := name.Resource{Vault: c.Secret.Vault, Path: c.Secret.Path}
	got, err := inject.Fetch(s.Ctx, injector, inject.Request{
		Execution: "s3-credentials", Lifetime: c.Lifetime,
		References: []name.Reference{
			{Resource: where, Field: "access_key_id"}, {Resource: where, Field: "secret_access_key"},
		},
	})
	if err != nil {
		return err
	}
	defer got.Wipe()
	return json.NewEncoder(s.Stdout).Encode(processCredentials{
		Version: 1, AccessKeyID: string(got.Values[0].Value.Reveal()),
		SecretAccessKey: string(got.Values[1].Value.Reveal()),
		Expiration:      got.Until.UTC().Format(time.RFC3339),
	})
}
