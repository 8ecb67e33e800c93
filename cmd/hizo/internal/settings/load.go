package settings

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/internal/timespan"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// loader decodes one file after another into the same Config.
type loader struct {
	*Files
	digest hash.Hash
	layer  int      // index of the current path of Load
	root   *os.Root // its folder
	file   string   // the current file, relative to root
}

// Load reads and validates the first path, with each later path as an overlay. A path is a file, or a
// folder with *.yaml and *.yml files at any depth. Within a path, an object may be defined only once. An
// overlay merges mappings by key, replaces lists and values, and removes the keys that it sets to null.
//
// Load returns an error only if a path cannot be read. Files.Err returns the mistakes in the files.
func Load(paths ...string) (*Files, error) {
	l := &loader{Files: &Files{places: map[string]place{}, mistakes: map[place]string{}}, digest: sha256.New()}
	for _, path := range paths {
		if err := l.readLayer(filepath.Clean(path)); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		l.layer++
	}
	l.validate()
	l.normalize()
	l.Hash = fmt.Sprintf("sha256:%x", l.digest.Sum(nil))
	return l.Files, nil
}

var errLink = errors.New("symbolic links are not read: use the file or folder itself")

// hasLink reports whether any part of a relative path is a symbolic link, which a pull request can add.
func hasLink(dir, path string) bool {
	for ; !filepath.IsAbs(path) && path != filepath.Dir(path); path = filepath.Dir(path) { // ends at ., \ or C:.
		if info, err := os.Lstat(filepath.Join(dir, path)); err == nil && info.Mode()&fs.ModeSymlink != 0 {
			return true
		}
	}
	return false
}

func (l *loader) readLayer(path string) (err error) {
	if hasLink(".", path) {
		return errLink
	}
	dir, start, found := path, ".", false
	if info, err := os.Stat(path); err == nil && !info.IsDir() {
		dir, start = filepath.Dir(path), filepath.Base(path)
	}
	if l.root, err = os.OpenRoot(dir); err != nil {
		return err
	}
	defer l.root.Close()
	l.digest.Write([]byte("layer\n"))
	err = fs.WalkDir(l.root.FS(), start, func(file string, entry fs.DirEntry, err error) error {
		switch ext := filepath.Ext(file); {
		case err != nil:
			return err
		case entry.IsDir() && file != start && entry.Name()[0] == '.':
			return fs.SkipDir
		case entry.Type()&fs.ModeSymlink != 0:
			return fmt.Errorf("%s: %w", file, errLink)
		case entry.IsDir(), file != start && (entry.Name()[0] == '.' || ext != ".yaml" && ext != ".yml"):
			return nil
		}
		l.file, found = file, true
		text, err := l.readFile(file)
		if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		l.parse(text)
		return nil
	})
	if err == nil && !found {
		err = errors.New("no *.yaml file found: create one with `hizo config export`")
	}
	return err
}

// readFile reads a file below l.root, and adds it to the hash. Its errors do not quote the name.
func (l *loader) readFile(file string) ([]byte, error) {
	if hasLink(l.root.Name(), file) {
		return nil, errLink
	}
	if info, err := l.root.Stat(file); err != nil || !info.Mode().IsRegular() || info.Size() > 16<<20 {
		return nil, errors.New("expected a regular file in the folder, of at most 16 MiB")
	}
	text, err := l.root.ReadFile(file)
	fmt.Fprintf(l.digest, "%q %x\n", file, sha256.Sum256(text))
	return text, unless(err == nil, "the file cannot be read: check its permissions")
}

// syntaxError matches the line and the reason in an error of the YAML parser, up to any quoted input.
var syntaxError = lazyregexp.New(`^(?:yaml: )?(?:line (\d+): )?([^'"]*(?:'.'[^'"]*)*)`)

func (l *loader) parse(text []byte) {
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var doc yaml.Node
		if err := decoder.Decode(&doc); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			m := syntaxError().FindStringSubmatch(err.Error())
			line, _ := strconv.Atoi(cmp.Or(m[1], "1"))
			l.report(l.place(line), fmt.Errorf("invalid YAML (%s): check the indentation, "+
				"and quote values with @, *, { or a colon", strings.TrimSpace(m[2])))
			return
		}
		l.report(l.place(doc.Line), l.decode(doc.Content[0], reflect.ValueOf(&l.Config).Elem(), "", nil))
	}
}

func (l *loader) place(line int) place {
	return place{filepath.Join(l.root.Name(), l.file), line, l.layer}
}

// decode merges n into v, to which the keys in path lead. The tag is that of the nearest struct field.
func (l *loader) decode(n *yaml.Node, v reflect.Value, tag reflect.StructTag, path []string) error {
	if v.Kind() == reflect.Pointer && v.IsNil() {
		v.Set(reflect.New(v.Type().Elem()))
	} else if v.Kind() == reflect.Map && v.IsNil() {
		v.Set(reflect.MakeMap(v.Type()))
	}
	v = reflect.Indirect(v)
	switch empty := n.Tag == "!!null" && n.Value == ""; {
	case n.Kind == yaml.AliasNode || n.Style&yaml.TaggedStyle != 0: // they can hide a setting from a reviewer
		return errors.New("aliases and tags are not supported: write the value, in quotes if * or ! is its first character")
	case v.Kind() == reflect.Struct || v.Kind() == reflect.Map:
		if n.Kind != yaml.MappingNode && !empty {
			return errors.New("expected a mapping: write KEY: VALUE")
		}
		for pair := range slices.Chunk(n.Content, 2) {
			l.report(l.place(pair[0].Line), l.decodeEntry(pair[0], pair[1], v, tag, append(path, pair[0].Value)))
		}
	case v.Kind() == reflect.Slice:
		if n.Kind != yaml.SequenceNode && !empty {
			return errors.New("expected a list: write [A, B]")
		}
		v.Set(reflect.MakeSlice(v.Type(), len(n.Content), len(n.Content)))
		for i, item := range n.Content {
			l.places[pathKey(append(path, item.Value))] = l.place(item.Line)
			l.report(l.place(item.Line), l.decode(item, v.Index(i), tag, path))
		}
	case n.Kind != yaml.ScalarNode:
		return errors.New("expected a single value: quote it if it starts with { or [")
	default:
		return l.decodeScalar(n.Value, v, tag)
	}
	return nil
}

// decodeEntry merges one key and its value into the struct or map v.
func (l *loader) decodeEntry(key, value *yaml.Node, v reflect.Value, tag reflect.StructTag, path []string) error {
	here, remove := l.place(key.Line), value.Tag == "!!null" && value.Value != ""
	earlier, defined := l.places[pathKey(path)]
	continuesSection := len(path) == 1 && earlier.file != here.file && !remove
	switch {
	case key.Kind != yaml.ScalarNode:
		return errors.New("expected a name as the key: quote it if it starts with *, { or [")
	case defined && earlier.layer == l.layer && !continuesSection:
		return fmt.Errorf("this key is also defined at %v: remove one, or override it with --overlay", earlier)
	case remove && !defined: // so that a typo does not keep a grant
		return errors.New("null removes a key of the base in an overlay, but there is no such key: check the spelling")
	}
	l.places[pathKey(path)] = here
	if v.Kind() == reflect.Struct {
		known := keysOf(v.Type())
		i := slices.Index(known, key.Value)
		if i < 0 {
			return errors.New("unknown key: " + suggest(key.Value, known, ""))
		} else if remove {
			v.Field(i).SetZero()
			return nil
		}
		return l.decode(value, v.Field(i), v.Type().Field(i).Tag, path)
	}
	index, item := reflect.ValueOf(key.Value), reflect.New(v.Type().Elem()).Elem()
	if remove {
		v.SetMapIndex(index, reflect.Value{})
		return nil
	} else if base := v.MapIndex(index); base.IsValid() {
		item.Set(base)
	}
	err := l.decode(value, item, tag, path)
	v.SetMapIndex(index, item)
	return err
}

// fileReference matches @FILE. Each further @ at the start escapes one. A Cedar annotation does not match.
var fileReference = lazyregexp.New(`^@+[\w./-]+$`)

// decodeScalar takes the text as written, so that no and 010 do not become a boolean and a number.
func (l *loader) decodeScalar(text string, v reflect.Value, tag reflect.StructTag) error {
	_, canBeFile := tag.Lookup("file")
	switch enum := strings.Split(tag.Get("enum"), ","); {
	case len(enum) > 1 && !slices.Contains(enum, text):
		return errors.New("unknown value: " + suggest(text, enum, ""))
	case v.Kind() == reflect.Bool:
		v.SetBool(text == "true")
		return unless(text == "true" || text == "false", "expected true or false")
	case v.Kind() == reflect.Uint32:
		number, err := strconv.ParseUint(text, 10, 32)
		v.SetUint(number)
		return unless(err == nil && number > 0, "expected a whole number of 1 or more")
	case v.Type() == reflect.TypeFor[Duration]():
		d, err := timespan.Parse(text)
		v.SetString(string(duration(cli.Duration(d).Seconds())))
		return unless(err == nil && d >= 0, "expected a duration, such as 90m, 12h or 30d")
	case canBeFile && fileReference().MatchString(text) && text[1] == '@':
		text = text[1:]
	case canBeFile && fileReference().MatchString(text):
		file := filepath.ToSlash(filepath.Join(filepath.Dir(l.file), text[1:]))
		if text[1] == '/' || strings.Contains("/"+file, "/.") { // such as .git/config, which can hold a token
			return errors.New("@FILE: only files in the folder are read, and no hidden ones: copy the file there")
		}
		content, err := l.readFile(file)
		if err != nil {
			return fmt.Errorf("@FILE: %w", err)
		}
		text = string(content)
	}
	if holdsCredential(text) {
		return errors.New("this holds a password or private key: store it with `hizo secret put`, and refer to it")
	}
	v.SetString(text)
	return unless(utf8.ValidString(text), "expected UTF-8 text: convert certificates to PEM")
}

var (
	bracedReference = lazyregexp.New(`\{hizo[^{}]*\}`)
	credential      = lazyregexp.New(
		`://[^/@\s:]*:[^/@\s\x00]+@|PRIVATE KEY-----|(?i)\b(password|pwd)=['"]?[^\s\x00'"&;{$]`)
)

// holdsCredential reports whether text has a private key, or a URL or connection string with a literal
// password.
func holdsCredential(text string) bool {
	return (strings.ContainsAny(text, "@=") || strings.Contains(text, "PRIVATE KEY")) &&
		credential().MatchString(bracedReference().ReplaceAllString(text, "\x00"))
}
