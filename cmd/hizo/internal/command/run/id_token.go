package run

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/ramdir"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// idTokenFile is the parsed value of one --id-token flag. The ID token is delivered in a file,
// because an environment variable cannot be refreshed while the command runs.
type idTokenFile struct{ variable, audience string }

// idTokenFiles parses the --id-token flags. The vars argument holds the command's other variables.
func (c *Cmd) idTokenFiles(vars variables) (out []idTokenFile, _ error) {
	for _, flag := range c.IDToken {
		key, audience, named := strings.Cut(flag, "=")
		if !named || !dotenv.ValidName(key) {
			key, audience = "HIZO_ID_TOKEN_FILE", flag
		} else if err := c.checkReserved(key); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(out, func(f idTokenFile) bool { return f.variable == key }) || vars.has(key) {
			return nil, fmt.Errorf("the variable %s is set twice: choose another with --id-token NAME=AUDIENCE", key)
		}
		out = append(out, idTokenFile{key, audience})
	}
	return out, nil
}

// keepIDTokens writes the job's ID tokens to dir and renews them until `stop` is called. The caller
// must call `stop` even if an error is returned.
func (j *runJob) keepIDTokens(s *cli.Session, dir *ramdir.Dir) (stop func(), _ error) {
	// keep renewing after a signal, because the job may need tokens while it shuts down
	ctx, cancel := context.WithCancel(context.WithoutCancel(s.Ctx))
	var renewing sync.WaitGroup
	stop = func() { cancel(); renewing.Wait() }
	for _, f := range j.idTokens {
		var masked [][]byte
		write := func(ctx context.Context) (time.Duration, error) {
			token, ttl, err := inject.FetchIDToken(ctx, s.Client.IDTokens(), f.audience, j.wants.Execution)
			if client.IsDenial(err) {
				s.Client.DiscardToken(err)
				return 0, errors.Join(err, dir.Remove(f.variable))
			}
			if err != nil {
				return 0, err
			}
			defer token.Wipe()
			masked = j.tracker.addIDToken(f.variable, masked, token.Reveal())
			return ttl, dir.Write(f.variable, token.Reveal(), j.mode)
		}
		ttl, err := write(s.Ctx)
		if err != nil {
			return stop, err
		}
		j.vars = append(j.vars, variable{name: f.variable, plain: dir.Path(f.variable)})
		renewing.Go(func() { f.renew(ctx, ttl, write, s.Note) })
	}
	return stop, nil
}

// renew writes a new token whenever a third of the token's lifetime has passed. After a failure it
// retries at a shorter interval. The old token stays in its file after any failure except a denial
// by the cluster.
func (f idTokenFile) renew(
	ctx context.Context, ttl time.Duration, write func(context.Context) (time.Duration, error),
	note func(string, ...any),
) {
	for wait, failing := ttl/3, false; values.Sleep(ctx, wait); {
		next, err := write(ctx)
		switch {
		case err == nil:
			ttl, wait, failing = next, next/3, false
		case !failing && ctx.Err() == nil:
			note("hizo: the ID token for %s was not renewed, retrying: %v", f.audience, err)
			wait, failing = ttl/20, true
		}
	}
}
