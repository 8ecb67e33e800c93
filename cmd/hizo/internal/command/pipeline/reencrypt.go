package pipeline

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/varfile"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type reencryptCmd struct {
	Files    []string         `arg:"" name:"file" sep:"none" help:"Text files to re-encrypt."`
	Pipeline cli.PipelineName `placeholder:"VAULT/NAME" help:"Fail if a value belongs to a different pipeline."`
	As       string           `placeholder:"FORMAT" help:"Format of the files: dotenv, yaml, json or text (default: detected from the file names)."`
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
	values []varfile.Value
}

// Run asks the cluster to re-encrypt the encrypted variables in the given files with each
// pipeline's newest key. The files are changed only after the cluster has responded for every
// variable. Nothing is decrypted on this machine.
func (c *reencryptCmd) Run(s *cli.Session, cl *client.Client) error {
	files, err := c.read()
	if err != nil {
		return err
	}
	if err := findNames(s, cl, c.Pipeline, files); err != nil {
		return err
	}
	results, err := reencryptAll(s, cl, c.Pipeline, files)
	if err != nil {
		return err
	}
	out := []reencryptResult{}
	t := cli.Table{Head: []string{"FILE", "VARIABLE", "PIPELINE", "KEY", "EXPIRES", "CHANGED"}}
	for _, f := range files {
		var texts []string
		changed := false
		for _, v := range f.values {
			a := results[reencryptKey{v.Names[0], v.Encrypted.Text()}]
			texts = append(texts, a.GetEncrypted())
			changed = changed || !a.GetUnchanged()
			out = append(out, reencryptResult{
				f.path, v.Line, v.Names[0], a.GetPipeline(), a.GetKeyId(), a.GetExpiresUnix(), !a.GetUnchanged(),
			})
			t.Add(fmt.Sprintf("%s:%d", f.path, v.Line), v.Names[0], a.GetPipeline(), a.GetKeyId(),
				cli.FormatTime(a.GetExpiresUnix()), cli.YesNo(!a.GetUnchanged()))
		}
		if changed && !c.DryRun {
			if err := f.write(varfile.Replace(f.text, f.values, texts)); err != nil {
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
		var err error
		f := configFile{path: path}
		if f.text, err = cli.ReadFile(path, varfile.MaxFile); err != nil {
			return nil, err
		}
		f.values, err = varfile.Find(cmp.Or(varfile.Format(c.As), varfile.FormatOf(path)), f.text)
		if err != nil && c.As == "" {
			// The name can mislead: a Helm template, for example, is not valid YAML.
			if found, textErr := varfile.Find(varfile.Text, f.text); textErr == nil && len(found) > 0 {
				f.values, err = found, nil
			}
		}
		if err != nil {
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

// findNames reduces the possible names of each value to the one for which it was encrypted. It has
// the cluster try them in turn, because a ciphertext does not show its name.
func findNames(s *cli.Session, cl *client.Client, pipeline cli.PipelineName, files []configFile) error {
	for _, f := range files {
		for i, v := range f.values {
			if len(v.Names) == 1 {
				continue
			}
			var err error
			for _, n := range v.Names {
				f.values[i].Names = []string{n}
				_, err = cl.Pipelines().Reencrypt(s.Ctx, &hizov1.ReencryptRequest{
					Vault: pipeline.Vault, Name: pipeline.Name,
					Items: []*hizov1.ReencryptRequest_Item{{Variable: n, Encrypted: v.Encrypted.Text()}},
				})
				if err == nil || !strings.Contains(err.Error(), encryptedvar.ErrOpen.Error()) {
					break
				}
				err = fmt.Errorf("tried the names %s: %w", strings.Join(v.Names, ", "), err)
			}
			if err != nil {
				return fmt.Errorf("%s:%d: %w", f.path, v.Line, err)
			}
		}
	}
	return nil
}

// reencryptKey identifies an encrypted variable, which may occur in several files.
type reencryptKey struct{ variable, text string }

// Limits of one re-encryption request: the number of values and the size in bytes. The server's
// limits are higher.
const (
	reencryptItems = 64
	reencryptBytes = 512 << 10
)

// reencryptAll asks the cluster to re-encrypt the values, and returns the response for each value.
// It groups the values into requests by their current encryption key, because the cluster uses that
// key to find the pipeline.
func reencryptAll(
	s *cli.Session, cl *client.Client, pipeline cli.PipelineName, files []configFile,
) (map[reencryptKey]*hizov1.ReencryptResponse_Item, error) {
	results := map[reencryptKey]*hizov1.ReencryptResponse_Item{}
	var keys [][encryptedvar.KeyIDSize]byte
	byKey := map[[encryptedvar.KeyIDSize]byte][]reencryptKey{}
	for _, f := range files {
		for _, v := range f.values {
			k := reencryptKey{v.Names[0], v.Encrypted.Text()}
			if _, known := results[k]; known {
				continue
			}
			results[k] = nil
			if byKey[v.Encrypted.KeyID] == nil {
				keys = append(keys, v.Encrypted.KeyID)
			}
			byKey[v.Encrypted.KeyID] = append(byKey[v.Encrypted.KeyID], k)
		}
	}
	for _, id := range keys {
		for rest := byKey[id]; len(rest) > 0; {
			req := &hizov1.ReencryptRequest{Vault: pipeline.Vault, Name: pipeline.Name}
			for size := 0; len(req.Items) < min(len(rest), reencryptItems); {
				k := rest[len(req.Items)]
				if size += len(k.text); size > reencryptBytes && len(req.Items) > 0 {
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
				if _, err := encryptedvar.Parse(item.GetEncrypted()); err != nil {
					return nil, errors.New("the cluster returned a malformed encrypted variable: check that the server has the same version as this program")
				}
				results[rest[i]] = item
			}
			rest = rest[len(req.Items):]
		}
	}
	return results, nil
}

// write replaces the file's content with text. It fails if the file has changed since it was read.
func (f *configFile) write(text []byte) error {
	now, err := cli.ReadFile(f.path, varfile.MaxFile)
	if err != nil {
		return err
	}
	if !bytes.Equal(now, f.text) {
		return errors.New("the file was changed while its values were re-encrypted: run this again")
	}
	return cli.WriteOver(f.path, text, 0o600)
}
