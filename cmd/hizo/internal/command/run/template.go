package run

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/api/varfile"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/configfile"
	"github.com/hizo/hizo/cmd/hizo/internal/ramdir"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// templateVariable holds the path of the copy of the first template that has no variable of its own.
const templateVariable = "HIZO_TEMPLATE"

// Hydra's flags. Only --config-path replaces the directory that the program names.
var (
	hydraDirFlags  = []string{"--config-path", "-cp", "--config-dir", "-cd"}
	hydraNameFlags = []string{"--config-name", "-cn"}
)

// templates holds the files and directories given with --template. Their copies form a tree in the
// in-memory directory, under their absolute paths. The other entries of their directories are
// symbolic links to the originals, so that relative includes and Hydra's config groups work.
type templates struct {
	given []template
	files map[string]*configfile.File // by absolute path
	uses  []configfile.Use            // of all files
	names map[string]string           // name in the values.Set, by reference or ciphertext
	own   map[string]bool             // names in the values.Set that are not variables of the command

	warnings []string               // about references that are not resolved
	written  map[string]os.FileInfo // the copies as update left them, by the original's absolute path

	format configfile.Format // from --template-format
	hydra  bool              // whether the command has one of hydraDirFlags
	// hydraSaves is true unless an argument or a file mentions Hydra's setting output_subdir.
	hydraSaves bool
}

// template is one --template flag.
type template struct {
	variable string // receives the path of the copy; can be empty
	path     string // as the user wrote it
	abs      string
	dir      string // abs for a directory, otherwise its parent
}

// addTemplates reads the templates, and adds their references to the job's wants.
func (c *Cmd) addTemplates(job *runJob) error {
	t := &job.templates
	t.files, t.names, t.own = map[string]*configfile.File{}, map[string]string{}, map[string]bool{}
	t.written = map[string]os.FileInfo{}
	t.format, t.hydraSaves = configfile.Format(c.TemplateFormat), true
	for _, arg := range job.argv {
		flag, _, _ := strings.Cut(arg, "=")
		t.hydra = t.hydra || slices.Contains(hydraDirFlags, flag)
		t.hydraSaves = t.hydraSaves && !strings.HasSuffix(flag, "hydra.output_subdir")
	}
	taken := func(key string) bool {
		return job.vars.has(key) || slices.ContainsFunc(t.given, func(g template) bool { return g.variable == key })
	}
	for _, flag := range c.Template {
		g := template{path: flag}
		if variable, path, ok := strings.Cut(flag, "="); ok && dotenv.ValidName(variable) {
			if err := c.checkReserved(variable); err != nil {
				return err
			}
			if taken(variable) {
				return fmt.Errorf("--template: the variable %s is set twice: use another name", variable)
			}
			g.variable, g.path = variable, path
		} else if !taken(templateVariable) {
			g.variable = templateVariable
		}
		if err := t.add(g); err != nil {
			return err
		}
	}
	return t.want(&job.wants)
}

func (t *templates) add(g template) error {
	info, err := os.Stat(g.path)
	if err == nil {
		g.abs, err = filepath.Abs(g.path)
	}
	if err != nil {
		return fmt.Errorf("--template: %w", err)
	}
	if g.dir = g.abs; !info.IsDir() {
		g.dir = filepath.Dir(g.abs)
	}
	t.given = append(t.given, g)
	if info.IsDir() {
		return t.readDir(g.path, g.abs, []os.FileInfo{info})
	}
	return t.readFile(g.path, g.abs, true)
}

// readDir reads the configuration files in a directory tree, except hidden ones. It follows
// symbolic links, and uses `parents` to stop at a loop.
func (t *templates) readDir(path, abs string, parents []os.FileInfo) error {
	entries, err := os.ReadDir(path)
	if err != nil {
		return fmt.Errorf("--template: %w", err)
	}
	for _, e := range entries {
		path, abs := filepath.Join(path, e.Name()), filepath.Join(abs, e.Name())
		info, err := os.Stat(path)
		if err != nil || strings.HasPrefix(e.Name(), ".") {
			continue
		}
		if info.IsDir() && !slices.ContainsFunc(parents, func(p os.FileInfo) bool { return os.SameFile(p, info) }) {
			err = t.readDir(path, abs, append(parents, info))
		} else if info.Mode().IsRegular() && configfile.FormatOf(path) != "" {
			err = t.readFile(path, abs, false)
		} else if info.Mode().IsRegular() && filepath.Ext(path) != ".md" {
			content, _ := cli.ReadFile(path, varfile.MaxFile) // a file that is too large is not configuration
			if bytes.Contains(content, []byte("hizo://")) || bytes.Contains(content, []byte("hizo:v1:")) {
				t.warnings = append(t.warnings,
					"the references in "+path+" are not resolved, because it is not a YAML, JSON, TOML or INI file")
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// readFile parses a file. Unless the user named the file, it skips one with nothing to resolve.
func (t *templates) readFile(path, abs string, named bool) error {
	content, err := cli.ReadFile(path, varfile.MaxFile)
	if err != nil {
		return fmt.Errorf("--template: %w", err)
	}
	text, format := string(content), configfile.FormatOf(path)
	t.warnings = append(t.warnings, mistypedReferences(path, text)...)
	t.hydraSaves = t.hydraSaves && !strings.Contains(text, "output_subdir")
	if format == configfile.YAML && t.hydra {
		format = configfile.OmegaConf
	}
	if format = cmp.Or(t.format, format); !named && !configfile.MayHaveUses(format, text) {
		return nil
	}
	f, err := configfile.Parse(path, format, text)
	if err != nil {
		return err
	}
	t.files[abs], t.uses = f, append(t.uses, f.Uses...)
	return nil
}

// want adds each distinct reference and encrypted variable to the job. A reference is named by its
// own text, which no variable's name can equal.
func (t *templates) want(job *values.Job) error {
	for _, use := range t.uses {
		w := use.Want
		w.Name = cmp.Or(w.Name, use.Text)
		t.names[use.Text] = w.Name
		switch i := slices.IndexFunc(job.Wants, func(other values.Want) bool { return other.Name == w.Name }); {
		case i < 0:
			job.Wants, t.own[w.Name] = append(job.Wants, w), true
		case job.Wants[i].Encrypted != w.Encrypted:
			return fmt.Errorf(`%s: the variable %s already has another value: encrypt this one for another variable, and write "{NAME=hizo:v1:…}"`, use.Where, w.Name)
		}
	}
	return nil
}

// explain adds to an error of Fetch the files and lines of the references that it is about.
func (t *templates) explain(err error) error {
	if err == nil {
		return nil
	}
	var unavailable []string
	if partial, ok := errors.AsType[*values.PartialError](err); ok {
		unavailable = partial.Set.Unavailable
	}
	// The cluster's message names a field, a secret or role, a vault, or a variable.
	words := regexp.MustCompile(`[\w/#@.-]*\w`).FindAllString(err.Error(), -1)
	for _, separator := range []string{" ", "@", "#", "/"} {
		var places []string
		for _, use := range t.uses {
			_, subject, _ := strings.Cut(use.Text, "://")
			subject, _, _ = strings.Cut(cmp.Or(use.Want.Name, subject), separator)
			if slices.Contains(words, subject) || slices.Contains(unavailable, use.Text) {
				places = append(places, use.Where)
			}
		}
		if len(places) > 0 {
			return fmt.Errorf("%s: %w", strings.Join(slices.Compact(places), ", "), err)
		}
	}
	return err
}

// copyPath returns the path of the copy of the file or directory at an absolute path.
func copyPath(dir *ramdir.Dir, abs string) string {
	volume := filepath.VolumeName(abs)
	return filepath.Join(dir.Path("template-copies"), strings.TrimSuffix(volume, ":"), abs[len(volume):])
}

// placeTemplates creates the directories and links around the copies, and points the command's
// arguments and variables to the copies. Update writes the copies themselves.
func (j *runJob) placeTemplates(note func(format string, args ...any)) error {
	t := &j.templates
	dirs := map[string]bool{}
	for _, g := range t.given {
		dirs[g.dir] = true
		for file := range t.files {
			for d := filepath.Dir(file); len(d) > len(g.dir) && contains(g.dir, d); d = filepath.Dir(d) {
				dirs[d] = true
			}
		}
	}
	for d := range dirs {
		if err := os.MkdirAll(copyPath(j.dir, d), 0o700); err != nil {
			return err
		}
	}
	for d := range dirs {
		entries, _ := os.ReadDir(d) // a file can be readable in a directory that is not
		for _, e := range entries {
			original := filepath.Join(d, e.Name())
			if t.files[original] != nil {
				continue
			}
			// Windows allows symbolic links only in developer mode.
			err := os.Symlink(original, copyPath(j.dir, original))
			if err != nil && !errors.Is(err, os.ErrExist) && !cli.OnWindows {
				return err
			}
		}
	}
	passed := j.redirectArguments(dirs, note)
	for _, g := range t.given {
		if g.variable != "" {
			j.vars = append(j.vars, variable{name: g.variable, plain: copyPath(j.dir, g.abs)})
		}
		if (g.variable == "" || g.variable == templateVariable) &&
			!slices.ContainsFunc(passed, func(p string) bool { return contains(p, g.abs) || contains(g.abs, p) }) {
			note("warning: no argument names %s, so the command may read the original: pass its path (for Hydra, --config-path DIR), or use --template NAME=%[1]s and read the path from $NAME", g.path)
		}
	}
	for _, warning := range t.warnings {
		note("warning: %s", warning)
	}
	if len(passed) > 0 && t.hydra && t.hydraSaves {
		note("warning: Hydra saves its configuration, with the secrets, in .hydra/config.yaml: pass hydra.output_subdir=null")
	}
	return nil
}

// contains reports whether path is dir or is below it.
func contains(dir, path string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rel)
}

// redirectArguments replaces the paths of templates in the command's arguments (PATH or KEY=PATH),
// and returns the absolute paths that it replaced. Of the directories in `dirs`, it replaces those
// below a given directory, and any after one of hydraDirFlags.
func (j *runJob) redirectArguments(dirs map[string]bool, note func(format string, args ...any)) (passed []string) {
	original := j.argv
	j.argv = slices.Clone(original)
	for i := 1; i < len(original); i++ {
		flag, path, joined := strings.Cut(original[i], "=")
		if !joined {
			flag, path = original[i-1], original[i]
		}
		abs, err := filepath.Abs(path)
		if err != nil || path == "" || slices.Contains(hydraNameFlags, flag) {
			continue
		}
		// In an override such as model=conf, a word that equals a directory's name is not a path.
		override, word := joined && !strings.HasPrefix(flag, "-"), filepath.Base(path) == path
		given := slices.ContainsFunc(j.templates.given, func(g template) bool { return g.abs == abs })
		below := dirs[abs] &&
			slices.ContainsFunc(j.templates.given, func(g template) bool { return contains(g.abs, abs) })
		if given && !override || below && !word || j.templates.files[abs] != nil ||
			dirs[abs] && slices.Contains(hydraDirFlags, flag) {
			j.argv[i], passed = strings.TrimSuffix(original[i], path)+copyPath(j.dir, abs), append(passed, abs)
			if flag == "--config-dir" || flag == "-cd" {
				note("warning: with %s, Hydra still prefers the directory that the program names: use --config-path", flag)
			}
		} else if below && !override { // the word could be a subcommand or a module
			note("warning: the argument %s stays as it is: if it names the directory, write ./%[1]s to pass the copy", path)
		}
	}
	return passed
}

// render returns the content of the copy of a file.
func (t *templates) render(abs string, set *values.Set) ([]byte, error) {
	return t.files[abs].Render(t.lookup(set))
}

func (t *templates) lookup(set *values.Set) func(configfile.Use) ([]byte, bool) {
	return func(use configfile.Use) ([]byte, bool) {
		v, ok := set.Get(t.names[use.Text])
		return v.Bytes.Reveal(), ok
	}
}

// spellings returns the values as they are written in the copies.
func (t *templates) spellings(set *values.Set) (out [][]byte) {
	for _, f := range t.files {
		out = append(out, f.Spellings(t.lookup(set))...)
	}
	return out
}

// size returns the bytes that the copies need, or an error if one of them cannot be rendered.
func (t *templates) size(set *values.Set) (size int, _ error) {
	for abs := range t.files {
		content, err := t.render(abs, set)
		if err != nil {
			return 0, err
		}
		size += len(content) + os.Getpagesize()
		clear(content)
	}
	return size, nil
}

// update replaces each copy atomically. It removes a copy whose values are denied or unavailable.
func (t *templates) update(dir *ramdir.Dir, set *values.Set, mode os.FileMode) error {
	const scratch = "template-new" // no variable has this name
	var errs []error
	for _, abs := range slices.Sorted(maps.Keys(t.files)) {
		if set.Denied != nil || slices.ContainsFunc(t.files[abs].Uses, func(use configfile.Use) bool {
			return slices.Contains(set.Unavailable, t.names[use.Text])
		}) {
			errs = append(errs, os.RemoveAll(copyPath(dir, abs)))
			continue
		}
		content, err := t.render(abs, set)
		if err == nil {
			err = dir.Write(scratch, content, mode)
		}
		if err == nil {
			err = os.Rename(dir.Path(scratch), copyPath(dir, abs))
		}
		if err == nil {
			t.written[abs], _ = os.Lstat(copyPath(dir, abs)) // nil if the command has removed the copy
		}
		clear(content)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// warnOfWrites names the files that the command has created or changed among the copies. They are
// removed with the copies, and cannot be saved, because they may hold secrets.
func (t *templates) warnOfWrites(dir *ramdir.Dir, note func(format string, args ...any)) {
	const maxNames = 10
	copies := map[string]os.FileInfo{}
	for abs, info := range t.written {
		copies[copyPath(dir, abs)] = info
	}
	var lost []string
	root := copyPath(dir, "")
	_ = filepath.Walk(root, func(path string, now fs.FileInfo, err error) error { // the function never fails
		if err == nil && now.Mode().IsRegular() && !unchanged(copies[path], now) {
			lost = append(lost, strconv.Quote(strings.TrimPrefix(path, root)))
		}
		return nil
	})
	if len(lost) > maxNames {
		lost = append(lost[:maxNames], fmt.Sprintf("and %d more", len(lost)-maxNames))
	}
	if len(lost) > 0 {
		note("warning: the command wrote to the in-memory copy of a --template path, so these files are not saved: %s. Write output to another directory", strings.Join(lost, ", "))
	}
}

func unchanged(before, now os.FileInfo) bool {
	return before != nil && os.SameFile(before, now) && before.Size() == now.Size() &&
		before.ModTime().Equal(now.ModTime())
}
