package auth

import (
	"cmp"
	"errors"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

type idTokenCmd struct {
	Setup    idTokenSetupCmd    `cmd:"" help:"Make the cluster an identity provider for its jobs, or change the publisher."`
	Publish  idTokenPublishCmd  `cmd:"" help:"Write the discovery document and public keys for a web server. Run this command daily, because it also rotates the keys."`
	Allow    idTokenAllowCmd    `cmd:"" help:"Let the runs of a pipeline get tokens for an audience."`
	Disallow idTokenDisallowCmd `cmd:"" help:"Remove an audience from a pipeline."`
	Show     idTokenShowCmd     `cmd:"" help:"Show the issuer URL and signing keys."`
	Rotate   idTokenRotateCmd   `cmd:"" help:"Generate the next key ahead of schedule. It starts signing a day after it is published."`
	Delete   idTokenDeleteCmd   `cmd:"" help:"Disable ID tokens and delete the keys."`
}

func showIDProvider(s *cli.Session, p *hizov1.IDProvider, err error) error {
	t := cli.Table{
		Rows: [][]string{{"url", p.GetUrl()}, {"publisher", cmp.Or(p.GetPublisher(), "only SecurityEngineers")}},
	}
	for _, k := range p.GetKeys() {
		state := k.GetState()
		switch state {
		case "unpublished":
			state += ": run `hizo auth id-token publish DIR`"
		case "waiting":
			state += " until " + cli.FormatTime(k.GetSignsFromUnix())
		case "signing":
			state += " since " + cli.FormatTime(k.GetSignsFromUnix())
		}
		t.Add("key", k.GetId()+" "+state)
	}
	return s.ShowResult(p, err, t)
}

type idTokenSetupCmd struct {
	URL       string `name:"url" required:"" placeholder:"URL" help:"HTTPS URL at which your web server serves the published files."`
	Publisher string `placeholder:"VAULT/NAME" help:"Workload that can publish the keys (default: only SecurityEngineers)."`
}

func (c *idTokenSetupCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.IDTokens().PutIDProvider(s.Ctx, &hizov1.PutIDProviderRequest{Url: c.URL, Publisher: c.Publisher})
	return showIDProvider(s, resp, err)
}

type idTokenPublishCmd struct {
	Dir string `arg:"" type:"path" help:"The directory that the web server serves at the URL."`
}

// Run writes the JWKS and the OIDC discovery document. After all files are written, it tells the
// cluster that the keys are published.
func (c *idTokenPublishCmd) Run(s *cli.Session, cl *client.Client) error {
	req, written := &hizov1.PublishIDKeysRequest{}, ""
	for {
		p, err := cl.IDTokens().PublishIDKeys(s.Ctx, req)
		if err != nil || p.GetJwks() == written {
			return showIDProvider(s, p, err)
		}
		if err := writePublic(c.Dir, "jwks.json", p.GetJwks()); err != nil {
			return err
		}
		// Also write the keys to .well-known/jwks.json. Some verifiers, such as SeaweedFS, do not
		// read the discovery document and always look there.
		wellKnown := filepath.Join(c.Dir, ".well-known")
		if err := writePublic(wellKnown, "jwks.json", p.GetJwks()); err != nil {
			return err
		}
		if err := writePublic(wellKnown, "openid-configuration", p.GetDiscovery()); err != nil {
			return err
		}
		req.Written, written = nil, p.GetJwks()
		for _, k := range p.GetKeys() {
			req.Written = append(req.Written, k.GetId())
		}
	}
}

// writePublic atomically replaces a file with a world-readable one, regardless of the umask, so
// that the web server can read it.
func writePublic(dir, file, text string) error {
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		if err := cmp.Or(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755)); err != nil {
			return err
		}
	}
	return atomicfile.Replace(filepath.Join(dir, file), func(f *os.File) error {
		_, err := f.WriteString(text + "\n")
		return cmp.Or(err, f.Chmod(0o644))
	})
}

type audienceArgs struct {
	Pipeline string `arg:"" help:"Name of the pipeline, as VAULT/NAME."`
	Audience string `arg:"" help:"The audience, exactly as the verifier expects it."`
}

func (c *audienceArgs) set(s *cli.Session, cl *client.Client, req *hizov1.SetIDAudienceRequest, done string) error {
	p, err := name.ParsePipeline(c.Pipeline)
	if err != nil {
		return err
	}
	req.Vault, req.Pipeline, req.Audience = p.Vault, p.Name, c.Audience
	out, err := cl.IDTokens().SetIDAudience(s.Ctx, req)
	if err != nil {
		return err
	}
	return s.ShowNote(out, done, p, c.Audience)
}

type idTokenAllowCmd struct {
	audienceArgs
	TTL time.Duration `name:"ttl" default:"10m" help:"Lifetime of a token, at most 1h."`
}

func (c *idTokenAllowCmd) Run(s *cli.Session, cl *client.Client) error {
	req := &hizov1.SetIDAudienceRequest{TtlSeconds: int64(math.Ceil(c.TTL.Seconds()))}
	return c.set(s, cl, req,
		"%s gets tokens for %s, with the subject pipeline:%[1]s:workload/VAULT/NAME or pipeline:%[1]s:user/NAME")
}

type idTokenDisallowCmd struct{ audienceArgs }

func (c *idTokenDisallowCmd) Run(s *cli.Session, cl *client.Client) error {
	return c.set(s, cl, &hizov1.SetIDAudienceRequest{Remove: true},
		"%s gets no more tokens for %s; earlier tokens work until they expire")
}

type idTokenShowCmd struct{}

func (idTokenShowCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.IDTokens().GetIDProvider(s.Ctx, &hizov1.GetIDProviderRequest{})
	return showIDProvider(s, resp, err)
}

type idTokenRotateCmd struct {
	Now bool `help:"Delete all other keys, for example after a leak. Jobs get no tokens until the new key is published. It then starts signing immediately."`
}

func (c *idTokenRotateCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.IDTokens().RotateIDKey(s.Ctx, &hizov1.RotateIDKeyRequest{Now: c.Now})
	return showIDProvider(s, resp, err)
}

type idTokenDeleteCmd struct{}

func (idTokenDeleteCmd) Run(s *cli.Session, cl *client.Client) error {
	out, err := cl.IDTokens().DeleteIDProvider(s.Ctx, &hizov1.DeleteIDProviderRequest{})
	if err != nil {
		return err
	}
	return s.ShowNote(out, "ID tokens are off: remove the published files, and this provider at each verifier")
}
