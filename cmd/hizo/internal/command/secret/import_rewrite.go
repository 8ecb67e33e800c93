package secret

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/secretfile"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/git"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

var errRewriteNeedsDotenv = errors.New("--rewrite needs a regular file in the .env format, and nothing was stored: " +
	"import without it, then delete the file, or write references into it for `hizo run --template`")

func isRegular(path string) bool {
	info, err := os.Stat(path)
	return path != "-" && err == nil && info.Mode().IsRegular()
}

// planRewrite adds the last step of an import, which replaces the values in the .env file `text` by
// references. It fails unless the new file would give a run the same variables.
func (c *importCmd) planRewrite(p *importPlan, secret cli.SecretName, content secretfile.Secret, text []byte) error {
	old, err := dotenv.Parse(string(text), importEnv(), nil)
	if err != nil {
		return err
	}
	var rewritten []byte
	at, seen := 0, map[string]bool{}
	for _, v := range old.Variables {
		if seen[v.Name] {
			return fmt.Errorf("line %d sets %s a second time, and the first value would be lost: remove one of them",
				v.Line, v.Name)
		}
		seen[v.Name] = true
		spelled := text[v.Start:v.End]
		if name.ReservedVariable(v.Name) || cli.OnWindows && name.ReservedVariable(strings.ToUpper(v.Name)) {
			p.reserved = append(p.reserved, v.Name)
		}
		_, isStored := content.Fields[v.Name]
		u, isURL := p.urls[v.Name]
		if !isStored && !isURL || len(bytes.Trim(spelled, `"'`)) == 0 && v.Value == "" {
			continue
		}
		if _, err := name.Variable(v.Name); err != nil {
			return fmt.Errorf("line %d: %s is not a valid variable name: rename it", v.Line, v.Name)
		}
		if v.Inherits {
			return fmt.Errorf("line %d: %s depends on the environment, and a reference would always give its present "+
				"value: remove the line during the import, or use single quotes if the $ is text", v.Line, v.Name)
		}
		reference := name.Scheme + secret.String() + "#" + v.Name
		if isURL {
			reference = u.text
		}
		if isURL || spelled[0] == '"' || spelled[0] == '\'' {
			line, _, err := dotenv.Format(v.Name, reference)
			if err != nil {
				return err
			}
			reference = line[len(v.Name)+1 : len(line)-1]
		}
		rewritten, at = append(append(rewritten, text[at:v.Start]...), reference...), v.End
	}
	rewritten = append(rewritten, text[at:]...)
	if bytes.Equal(rewritten, text) {
		return nil
	}
	if err := p.checkRewritten(secret, content, old.Variables, rewritten); err != nil {
		return err
	}
	p.steps = append(p.steps, importStep{[][]string{{"rewrite", c.File, "references replace the values"}}, func() error {
		now, err := cli.ReadFile(c.File, maxImport)
		if err != nil {
			return err
		}
		defer clear(now)
		if !bytes.Equal(now, text) {
			return fmt.Errorf("%s has changed during the import, and was not rewritten", c.File)
		}
		if err := cli.WriteOver(c.File, rewritten, 0o600); err != nil {
			return fmt.Errorf("rewrite %s: %w", c.File, err)
		}
		if commentedAssignment().Match(rewritten) {
			p.s.Note("warning: %s has assignments in comments, which were neither stored nor replaced: check them",
				c.File)
		}
		return nil
	}})
	return nil
}

// checkSameValues fails if storing content would change a field of the given version. Another file
// may already refer to that field.
func (p *importPlan) checkSameValues(secret cli.SecretName, version uint32, have []string, content secretfile.Secret) error {
	both := slices.DeleteFunc(content.Names(), func(field string) bool { return !slices.Contains(have, field) })
	if len(both) == 0 {
		return nil
	}
	const next = "nothing was stored: import into another secret, or pass --replace"
	stored, err := p.cl.Secrets().Reveal(p.s.Ctx, &hizov1.RevealRequest{
		Vault: secret.Vault, Path: secret.Path, Version: version, Reason: "compare with a file for an import",
	})
	if err != nil {
		return fmt.Errorf("%s already has %s, which can't be compared (%w); %s", secret, strings.Join(both, ", "), err, next)
	}
	defer wipeFields(stored.GetFields())
	both = slices.DeleteFunc(both, func(f string) bool { return bytes.Equal(stored.GetFields()[f], content.Fields[f]) })
	if len(both) > 0 {
		return fmt.Errorf("%s has other values for %s, which another file may refer to; %s",
			secret, strings.Join(both, ", "), next)
	}
	return nil
}

var commentedAssignment = lazyregexp.New(`(?m)(^|\s)#+\s*(export\s+)?\w+\s*=\s*\S`)

// checkRewritten resolves a rewritten file against the fields that the import stores, and compares
// the result with the original variables.
func (p *importPlan) checkRewritten(
	secret cli.SecretName, content secretfile.Secret, old []dotenv.Variable, rewritten []byte,
) error {
	stored := map[string]secretfile.Secret{secret.String(): content}
	for _, u := range p.urls {
		stored[u.secret.String()] = u.content
	}
	resolve := func(v dotenv.Variable) ([]byte, error) {
		lookup := func(r *name.Reference) []byte { return stored[r.Vault+"/"+r.Path].Fields[r.Field] }
		switch want, err := values.ParseWant(v.Name, v.Value); {
		case slices.ContainsFunc(old, func(o dotenv.Variable) bool { return o.Name == v.Name && o.Value == v.Value }):
			// The line is unchanged, and may be a reference from an earlier import.
		case err == nil && want.Ref != nil:
			return lookup(want.Ref), nil
		case err == nil && want.Composed != nil:
			var parts [][]byte
			for _, part := range want.Composed.Parts {
				parts = append(parts, lookup(part.Ref))
			}
			return want.Composed.Fill(parts)
		}
		return []byte(v.Value), nil
	}
	var got []string
	file, err := dotenv.Parse(string(rewritten), importEnv(), func(v dotenv.Variable) (string, error) {
		value, err := resolve(v)
		got = append(got, string(value))
		return string(value), err
	})
	if err != nil || len(file.Variables) != len(old) {
		return errors.Join(errors.New("the new file would not have the same variables"), err)
	}
	for i, v := range file.Variables {
		if v.Name == old[i].Name && got[i] == old[i].Value {
			continue
		}
		// A split URL is put together with the standard percent-encoding, which the file need not use.
		u, isURL := p.urls[v.Name]
		if again, ok := split(secret, v.Name, []byte(got[i])); !isURL || !ok || again.text != u.text ||
			!again.content.Equal(u.content) {
			return fmt.Errorf("line %d: %s would get another value", old[i].Line, old[i].Name)
		}
		p.s.Note("warning: %s gets the same URL, but with another percent-encoding of its credentials", v.Name)
	}
	return nil
}

// minTrace is the length from which a text is unlikely to be in a file by chance.
const minTrace = 8

// tracesOf returns, for each field of an imported file, single lines of text that show that a
// version of the file has the field's value.
func tracesOf(file *secretfile.File, text []byte) map[string][]string {
	traces := map[string][]string{}
	add := func(field, value string) {
		lines := strings.Split(strings.ReplaceAll(value, "\r", ""), "\n")
		if longest := slices.MaxFunc(lines, func(a, b string) int { return len(a) - len(b) }); len(longest) >= minTrace {
			traces[field] = append(traces[field], longest)
		}
	}
	for _, content := range file.Secrets {
		for field, value := range content.Fields {
			add(field, string(value))
			add(field, base64.StdEncoding.EncodeToString(value)) // as in a Kubernetes Secret
		}
	}
	if file.Format == "env" {
		parsed, _ := dotenv.Parse(string(text), importEnv(), nil)
		for _, v := range parsed.Variables {
			if spelled := string(text[v.Start:v.End]); strings.Trim(v.Literal, "\x00") != "" &&
				!name.HasReference(v.Value) {
				add(v.Name, spelled)
				first, _, _ := strings.Cut(spelled, "\n")
				traces[v.Name] = append(traces[v.Name], v.Name+"="+first)
			}
		}
	}
	return traces
}

// noteNextStep says how to use the imported file, or that it still has the values.
func (c *importCmd) noteNextStep(p *importPlan, format string, single bool) {
	file, run := name.ShellWord(c.File), "hizo run"
	if c.Pipeline.Name != "" {
		run += " --pipeline " + c.Pipeline.String()
	}
	switch {
	case c.Rewrite:
		run += " --env-file " + file
		if len(p.reserved) > 0 {
			run += " --allow-reserved"
			p.s.Note("--allow-reserved lets the file set %s", strings.Join(p.reserved, ", "))
		}
		p.s.Note("start programs with `%s -- COMMAND`, which resolves the references", run)
		if filepath.Base(c.File) == ".env" {
			p.s.Note("warning: tools that load .env over the environment, such as Dagster and " +
				"load_dotenv(override=True), get the references as text: for those, rename the file")
		}
	case format == "env":
		p.s.Note("%s still has the values in plaintext: delete it, or import it with --rewrite", c.File)
	case single && (format == "json" || format == "yaml"):
		p.s.Note("%s still has the values in plaintext: delete it, or if a program reads it:", c.File)
		p.s.Note("1. Store each nested credential in a field of its own: `hizo secret set %s FIELD`", c.destination())
		p.s.Note("2. Replace each credential in the file by %s%s#FIELD", name.Scheme, c.destination())
		p.s.Note("3. Pass the file as an argument: `%s --template %s -- COMMAND %[2]s`", run, file)
	default:
		p.s.Note("%s still has the values in plaintext: delete it", c.File)
	}
}

// noteHistory warns if the git history of the imported file has the values.
func (c *importCmd) noteHistory(s *cli.Session, traces map[string][]string) {
	history, err := gitHistory(s.Ctx, c.File)
	defer clear(history)
	if err != nil {
		s.Note("warning: the git history of %s was not checked (%v): it may have the values", c.File, err)
		return
	}
	found := slices.DeleteFunc(slices.Sorted(maps.Keys(traces)), func(field string) bool {
		return !slices.ContainsFunc(traces[field], func(t string) bool { return bytes.Contains(history, []byte(t)) })
	})
	if len(found) > 0 {
		s.Note("warning: git history still has the values of %s: replace the credentials among them at their "+
			"providers, because every clone keeps them", strings.Join(found, ", "))
	} else if len(history) > 0 {
		s.Note("warning: git has other versions of %s: check them for credentials that are still valid", c.File)
	}
}

// gitHistory returns all committed, stashed and staged changes of a file as patches. It returns
// nothing if the file is not in a git repository.
func gitHistory(ctx context.Context, path string) (patches []byte, err error) {
	if path, err = filepath.Abs(path); err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		return nil, err
	}
	for dir := filepath.Dir(path); ; dir = filepath.Dir(dir) {
		if _, err := os.Lstat(filepath.Join(dir, ".git")); err == nil {
			break
		} else if dir == filepath.Dir(dir) {
			return nil, nil
		}
	}
	ctx, cancel := context.WithTimeout(ctx, git.Timeout)
	defer cancel()
	for _, command := range [][]string{
		{"log", "--all", "--reflog", "--full-history", "-m", "--root", "--format="},
		{"diff", "--cached"},
	} {
		args := slices.Concat(command[1:], []string{"--patch", "--text", "--", filepath.Base(path)})
		out, err := git.Command(ctx, filepath.Dir(path), command[0], args...).Output()
		if err != nil {
			return nil, fmt.Errorf("git %s: %w", command[0], err)
		}
		patches = append(patches, out...)
		clear(out)
	}
	return patches, nil
}
