package starts

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/chaos/bench/internal/baseline"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
	"github.com/hizo/hizo/crypto/hybrid"
)

// target holds the parameters that the jobs of one measurement need to connect and log in. Worker
// processes receive it as JSON.
type target struct {
	System      string
	Addrs       []string
	CA          []byte
	Workload    string
	Vault       string // the vault that a JWT login names, if any
	Values      int
	Credentials []string // JWTs or secret ids, which the jobs use in turn
	SecretIDs   bool     // whether Credentials are secret ids
	Watch       bool     // whether the jobs keep running and watch their values
}

// start starts job i, and checks the values that the job receives. If t.Watch is set, the job keeps
// running until ctx is done, and calls the `lost` callback if its watch fails.
func (t *target) start(ctx context.Context, i int, dial dialer, lost func(error)) error {
	credential := t.Credentials[i%len(t.Credentials)]
	if t.System == vaultUsual || t.System == vaultBest {
		return t.startVault(ctx, credential, dial)
	}
	first := i % len(t.Addrs)
	j := &hizoJob{target: t, credential: credential}
	c, err := client.New(client.Config{
		Addrs: slices.Concat(t.Addrs[first:], t.Addrs[:first]), CA: t.CA, Dial: dial, QueueTimeout: 10 * time.Minute,
		Token: func(context.Context) (string, error) { return j.token, nil },
	})
	if err != nil {
		return err
	}
	j.client = c
	if t.Watch {
		context.AfterFunc(ctx, func() { c.Close() })
		return j.startAndWatch(ctx, lost)
	}
	defer c.Close()
	if t.System == hizoBefore {
		return j.startBefore(ctx)
	}
	_, err = j.fetch(ctx, j)
	return err
}

// check returns an error if got differs from the expected variables.
func (t *target) check(got map[string]string) error {
	if len(got) != t.Values {
		return fmt.Errorf("got %d values instead of %d", len(got), t.Values)
	}
	for i := range t.Values {
		if got[variable(i)] != valueOf(variable(i)) {
			return fmt.Errorf("%s has a wrong value", variable(i))
		}
	}
	return nil
}

// hizoJob makes the same calls as `hizo run`.
type hizoJob struct {
	*target
	client            *client.Client
	credential, token string
}

// Inject implements inject.Injector. It logs in and fetches the values with a single RPC.
func (j *hizoJob) Inject(
	ctx context.Context, req *hizov1.InjectRequest, opts ...grpc.CallOption,
) (*hizov1.InjectResponse, error) {
	start := &hizov1.StartRequest{Inject: req, IssueToken: j.Watch}
	if j.SecretIDs {
		start.Login = &hizov1.StartRequest_SecretId{SecretId: &hizov1.LoginWorkloadRequest{
			Workload: j.Workload, SecretId: j.credential, ClientKey: testbed.ClientKey(),
		}}
	} else {
		start.Login = &hizov1.StartRequest_Jwt{
			Jwt: &hizov1.LoginTokenRequest{Token: j.credential, Workload: j.Vault, ClientKey: testbed.ClientKey()},
		}
	}
	out, err := j.client.Secrets().Start(ctx, start, opts...)
	j.token = out.GetLogin().GetToken()
	return out.GetInject(), err
}

// fetch gets and checks the variables of the pipeline. It returns the versions of their secrets.
func (j *hizoJob) fetch(ctx context.Context, from inject.Injector) (map[string]uint32, error) {
	values, err := inject.Fetch(ctx, from, inject.Request{Execution: "true", Pipeline: true, Consumer: j.Watch})
	if err != nil {
		return nil, err
	}
	got, versions := map[string]string{}, map[string]uint32{}
	for _, v := range values.Variables {
		got[v.Name], versions["bench/"+secretPath(v.Name)] = string(v.Value.Reveal()), v.Version
	}
	return versions, j.check(got)
}

// startAndWatch makes the same calls as `hizo run --watch`. It registers a consumer, and opens one
// watch on the secrets and one on the pipeline. It then fetches the values again, in case the
// pipeline changed before its watch opened.
func (j *hizoJob) startAndWatch(ctx context.Context, lost func(error)) error {
	versions, err := j.fetch(ctx, j)
	if err != nil {
		return err
	}
	consumer := j.client.Consumer(client.ConsumerConfig{})
	if err := consumer.Use(ctx, versions); err != nil {
		return fmt.Errorf("register a consumer: %w", err)
	}
	go func() { _ = consumer.Run(ctx) }() // Run only fails because ctx is done
	watches := []client.WatchConfig{{Secrets: slices.Collect(maps.Keys(versions))}, {Pipeline: true}}
	opened := make(chan error, len(watches))
	for _, cfg := range watches {
		go func() {
			open := false
			for _, err := range j.client.Watch(ctx, cfg) {
				if !open {
					open = true
					opened <- err
				} else if err != nil && ctx.Err() == nil {
					lost(fmt.Errorf("an open watch failed: %w", err))
				}
			}
		}()
	}
	for range watches {
		if err := <-opened; err != nil {
			return fmt.Errorf("open a watch: %w", err)
		}
	}
	_, err = j.fetch(ctx, j.client.Secrets())
	return err
}

// startBefore starts a job against an older build that lacks the Start RPC, so login and injection
// are separate calls. Older builds also encrypt each value individually with HPKE.
func (j *hizoJob) startBefore(ctx context.Context) error {
	login, err := j.client.Auth().LoginToken(ctx,
		&hizov1.LoginTokenRequest{Token: j.credential, ClientKey: testbed.ClientKey()})
	if err != nil {
		return err
	}
	j.token = login.GetToken()
	key, err := hybrid.NewKey()
	if err != nil {
		return err
	}
	resp, err := j.client.Secrets().Inject(ctx,
		&hizov1.InjectRequest{ExecutionKey: key.Public(), Execution: "true", Pipeline: true})
	if err != nil {
		return err
	}
	got := map[string]string{}
	for _, v := range resp.GetVariables() {
		value, err := key.Open(v.GetSealed(), inject.VariableTarget{
			Cluster: resp.GetClusterId(), Principal: resp.GetPrincipal(), Pipeline: resp.GetPipeline(),
			Variable: v.GetName(), Source: v.GetSource(), Version: v.GetVersion(),
		}.Info())
		if err != nil {
			return err
		}
		got[v.GetName()] = string(value.Reveal())
	}
	return j.check(got)
}

// startVault logs in, and reads all secrets concurrently on the same HTTP/2 connection. It has no
// timeout and does not retry.
func (t *target) startVault(ctx context.Context, jwt string, dial dialer) error {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	c := &http.Client{Transport: &http.Transport{
		TLSClientConfig:   &tls.Config{RootCAs: baseline.Pool(t.CA), MinVersion: tls.VersionTLS13},
		ForceAttemptHTTP2: true,
		DialContext: func(_ context.Context, _, addr string) (net.Conn, error) {
			conn, err := dial(ctx, addr)
			if err == nil {
				context.AfterFunc(ctx, func() { conn.Close() })
			}
			return conn, err
		},
	}}
	role, paths := "batch", []string{fmt.Sprint("all", t.Values)}
	if t.System == vaultUsual {
		role, paths = "service", nil
		for i := range t.Values {
			paths = append(paths, secretPath(variable(i)))
		}
	}
	var login struct {
		Auth struct {
			Token string `json:"client_token"`
		}
	}
	if err := baseline.CallVault(ctx, c, t.Addrs[0], "", "auth/jwt/login", object{"role": role, "jwt": jwt},
		&login); err != nil {
		return err
	}
	var mu sync.Mutex
	got := map[string]string{}
	if err := harness.Repeat(ctx, len(paths), len(paths), func(ctx context.Context, i int) error {
		var secret struct {
			Data struct{ Data map[string]string }
		}
		err := baseline.CallVault(ctx, c, t.Addrs[0], login.Auth.Token, "bench/data/"+paths[i], nil, &secret)
		mu.Lock()
		defer mu.Unlock()
		maps.Copy(got, secret.Data.Data)
		return err
	}); err != nil {
		return err
	}
	return t.check(got)
}
