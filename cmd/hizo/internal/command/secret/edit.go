package secret

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/secretfile"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/ramdir"
)

type editCmd struct {
	Secret cli.SecretName `arg:"" name:"vault/path" help:"Secret to edit. The editor is $VISUAL, $EDITOR or vi."`
	Prompt bool           `help:"Prompt for changes instead of opening an editor. No values are revealed. This is the default on machines without an in-memory file system."`
	Reason string         `default:"edit" placeholder:"TEXT" help:"Reason to record in the audit log."`
}

func (c *editCmd) Run(s *cli.Session, cl *client.Client) error {
	if c.Prompt || runtime.GOOS != "linux" {
		return c.prompt(s, cl)
	}
	dir, err := ramdir.New("")
	if errors.Is(err, ramdir.ErrNoMemory) {
		return c.prompt(s, cl)
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	got, err := cl.Secrets().Reveal(s.Ctx, &hizov1.RevealRequest{
		Vault: c.Secret.Vault, Path: c.Secret.Path, Reason: c.Reason,
	})
	if err != nil {
		return err
	}
	defer wipeFields(got.GetFields())
	before := secretfile.Secret{Fields: got.GetFields(), JSON: got.GetJsonFields()}
	after, err := edit(s, dir, before)
	if err != nil {
		return fmt.Errorf("%w; nothing was stored", err)
	}
	defer wipeFields(after.Fields)
	if after.Equal(before) {
		return s.ShowNote(&hizov1.PutResponse{Version: got.GetVersion()}, "nothing was changed")
	}
	put, err := cl.Secrets().Put(s.Ctx, &hizov1.PutRequest{
		Vault: c.Secret.Vault, Path: c.Secret.Path, Fields: after.Fields, JsonFields: after.JSON,
		Cas: new(got.GetVersion()),
	})
	return showStored(s, c.Secret, put, err)
}

// edit opens a secret in the user's editor. It uses the .env format if that can represent the
// secret exactly, and JSON otherwise.
func edit(s *cli.Session, dir *ramdir.Dir, secret secretfile.Secret) (none secretfile.Secret, err error) {
	format := "env"
	text, notPortable, err := secret.Dotenv()
	if err != nil || len(notPortable) > 0 || len(secret.JSON) > 0 {
		format = "json"
		if text, err = cli.Encode(format, secret.Object()); err != nil {
			return none, err
		}
	}
	defer clear(text)
	file := "secret." + format
	if err := dir.Write(file, text, 0o600); err != nil {
		return none, err
	}
	editor := cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR"), "vi")
	// Keep Vim from saving secrets in the home directory as part of its registers and undo history.
	if isVim(editor) {
		editor += " -n -i NONE -c 'set noundofile nobackup nowritebackup'"
	}
	for {
		cmd := exec.Command("sh", "-c", editor+` "$1"`, "sh", dir.Path(file))
		cmd.Stdin, cmd.Stdout, cmd.Stderr = s.Stdin, s.Stdout, s.Stderr
		if err := cmd.Run(); err != nil {
			return none, fmt.Errorf("the editor has failed (%w): check VISUAL and EDITOR", err)
		}
		edited, err := cli.ReadFile(dir.Path(file), maxImport)
		if err != nil {
			return none, err
		}
		parsed, err := secretfile.ParseEdited(edited, format)
		clear(edited)
		if err == nil {
			for _, note := range parsed.Notes {
				s.Note("warning: %s", note)
			}
			return parsed.Secrets[""], nil
		}
		if s.Confirm(err.Error()+". Edit again?", false) != nil {
			return none, err
		}
	}
}

// isVim reports whether a command starts Vim or Neovim, under any name.
func isVim(command string) bool {
	program, _, _ := strings.Cut(command, " ")
	path, _ := exec.LookPath(program)
	path, err := filepath.EvalSymlinks(path)
	return err == nil && strings.Contains(filepath.Base(path), "vim")
}

// prompt asks for changes interactively and stores them as a single new version.
func (c *editCmd) prompt(s *cli.Session, cl *client.Client) error {
	if !s.Interactive() {
		return errors.New("cannot edit without a terminal: use `hizo secret set`")
	}
	names, version, err := fieldNames(s, cl, c.Secret)
	if err != nil {
		return err
	}
	s.Note("%s has the fields %s", c.Secret, strings.Join(names, " "))
	line, err := s.ReadLine("Fields to set, and -FIELD for those to remove:")
	if err != nil {
		return err
	}
	req := &hizov1.UpdateRequest{Vault: c.Secret.Vault, Path: c.Secret.Path, Cas: &version}
	var set []string
	for word := range strings.FieldsSeq(line) {
		if field, ok := strings.CutPrefix(word, "-"); ok {
			req.Unset = append(req.Unset, field)
		} else {
			set = append(set, word)
		}
	}
	if len(set)+len(req.Unset) == 0 {
		return s.ShowNote(&hizov1.PutResponse{Version: version}, "nothing was changed")
	}
	req.Set, err = readFields(s, set)
	defer wipeFields(req.Set)
	if err != nil {
		return err
	}
	put, err := cl.Secrets().Update(s.Ctx, req)
	return showStored(s, c.Secret, put, err)
}
