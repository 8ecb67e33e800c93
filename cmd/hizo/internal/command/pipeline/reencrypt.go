package pipeline

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/sealedvalue"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/sealedfile"
)

type reencryptCmd struct {
	Files    []string         `arg:"" name:"file" sep:"none" help:"Files with variables: dotenv, YAML or JSON."`
	Pipeline cli.PipelineName `placeholder:"VAULT/NAME" help:"Fail if a value belongs to another pipeline than this one."`
	As       string           `placeholder:"FORMAT" help:"Format of the files: dotenv, yaml or json (default: by their names)."`
	DryRun   bool             `help:"Only show what would change."`
}

// reencryptResult is the outcome of re-encrypting one variable.
type reencryptResult struct {
	File        string `json:"file"`
	Line        int    `json:"line"`
	Variable    string `json:"variable"`
	Pipeline    string `json:"pipeline"`
	KeyID       string `json:"key_id"`
	ExpiresUnix int64  `json:"expires_unix,string"`
	Changed     bool   `json:"changed"`
}

// configFile is a file to re-encrypt.
type configFile struct {
	path   string
	text   []byte
	values []sealedfile.Value
}

// Run sends all encrypted variables to the cluster, which encrypts them to the newest keys of their
// pipelines. No file is changed before the cluster has responded for all values of all files.
// Nothing is decrypted on this machine.
func (c *reencryptCmd) Run(s *cli.Session, cl *client.Client) error {
	files, err := c.read()
	if err != nil {
		return err
	}
	results, err := resealAll(s, cl, c.Pipeline, files)
	if err != nil {
		return err
	}
	out := []reencryptResult{}
	t := cli.Table{Head: []string{"FILE", "VARIABLE", "PIPELINE", "KEY", "EXPIRES", "CHANGED"}}
	for _, f := range files {
		var texts []string
		changed := false
		for _, v := range f.values {
			a := results[resealKey{v.Name, v.Sealed.Text()}]
			texts = append(texts, a.GetEncrypted())
			changed = changed || !a.GetUnchanged()
			out = append(out, reencryptResult{
				f.path, v.Line, v.Name, a.GetPipeline(), a.GetKeyId(), a.GetExpiresUnix(), !a.GetUnchanged(),
			})
			t.Add(fmt.Sprintf("%s:%d", f.path, v.Line), v.Name, a.GetPipeline(), a.GetKeyId(),
				cli.FormatTime(a.GetExpiresUnix()), cli.YesNo(!a.GetUnchanged()))
		}
		if changed && !c.DryRun {
			if err := f.write(sealedfile.Replace(f.text, f.values, texts)); err != nil {
				return fmt.Errorf("%s: %w", f.path, err)
			}
		}
	}
	return s.ShowValue(out, t)
}

func (c *reencryptCmd) read() ([]configFile, error) {
	var files []configFile
	some := false
	for _, path := range c.Files {
		format := sealedfile.Format(c.As)
		var err error
		if c.As == "" {
			if format, err = sealedfile.FormatOf(path); err != nil {
				return nil, fmt.Errorf("%s: %w", path, err)
			}
		}
		f := configFile{path: path}
		if f.text, err = cli.ReadFile(path, sealedfile.MaxFile); err != nil {
			return nil, err
		}
		if f.values, err = sealedfile.Find(format, f.text); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		some = some || len(f.values) > 0
		files = append(files, f)
	}
	if !some {
		return nil, errors.New("the files hold no encrypted variable (hizo:v1:...): check their names")
	}
	return files, nil
}

// resealKey identifies an encrypted variable, which may occur in several files.
type resealKey struct{ variable, text string }

// Limits of one re-encryption request: the number of values and the size in bytes. The server's
// limits are higher.
const (
	resealItems = 64
	resealBytes = 512 << 10
)

// resealAll asks the cluster to re-encrypt the values, and returns its response for each value.
// Requests are batched by encryption key, because the cluster identifies the pipeline by the key.
func resealAll(
	s *cli.Session, cl *client.Client, pipeline cli.PipelineName, files []configFile,
) (map[resealKey]*hizov1.ReencryptResponse_Item, error) {
	results := map[resealKey]*hizov1.ReencryptResponse_Item{}
	var keys [][sealedvalue.KeyIDSize]byte
	byKey := map[[sealedvalue.KeyIDSize]byte][]resealKey{}
	for _, f := range files {
		for _, v := range f.values {
			k := resealKey{v.Name, v.Sealed.Text()}
			if _, known := results[k]; known {
				continue
			}
			results[k] = nil
			if byKey[v.Sealed.KeyID] == nil {
				keys = append(keys, v.Sealed.KeyID)
			}
			byKey[v.Sealed.KeyID] = append(byKey[v.Sealed.KeyID], k)
		}
	}
	for _, id := range keys {
		for rest := byKey[id]; len(rest) > 0; {
			req := &hizov1.ReencryptRequest{Vault: pipeline.Vault, Name: pipeline.Name}
			for size := 0; len(req.Items) < min(len(rest), resealItems); {
				k := rest[len(req.Items)]
				if size += len(k.text); size > resealBytes && len(req.Items) > 0 {
					break
				}
				req.Items = append(req.Items, &hizov1.ReencryptRequest_Item{Variable: k.variable, Encrypted: k.text})
			}
			response, err := cl.Pipelines().Reencrypt(s.Ctx, req)
			if err != nil {
				return nil, err
			}
			if len(response.GetItems()) != len(req.GetItems()) {
				return nil, fmt.Errorf("the cluster returned %d encrypted variables for %d: check that the server has the same version as this program", len(response.GetItems()), len(req.GetItems()))
			}
			for i, item := range response.GetItems() {
				if _, err := sealedvalue.Parse(item.GetEncrypted()); err != nil {
					return nil, errors.New("the cluster returned a malformed encrypted variable: check that the server has the same version as this program")
				}
				results[rest[i]] = item
			}
			rest = rest[len(req.Items):]
		}
	}
	return results, nil
}

// write replaces the file, unless it has changed since it was read.
func (f *configFile) write(text []byte) error {
	now, err := cli.ReadFile(f.path, sealedfile.MaxFile)
	if err != nil {
		return err
	}
	if !bytes.Equal(now, f.text) {
		return errors.New("the file was changed while its values were re-encrypted: run this again")
	}
	return cli.WriteOver(f.path, text, 0o600)
}
