package secretfile

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// File is the parsed content of a secrets file.
type File struct {
	Format string
	// Each key is a path relative to the import destination. The key "" means the destination
	// itself.
	Secrets map[string]Secret
	Notes   []string // warnings for the user
	// References holds the references that Source.SkipImported has left out of Secrets.
	References []name.Reference
}

var (
	// looksDotenv matches text that starts with an assignment. The assignment may be preceded by
	// comments, names without a value, and [section] lines.
	looksDotenv = lazyregexp.New(
		`^(\s*(#.*|(export\s+)?\w[\w.-]*\s*|\[[\w.-]+\]\s*)\n)*\s*(export\s+)?[^\s:#"'{\[=]+\s*=`)
	looksJSON = lazyregexp.New(`^\s*[{\[]`)
	looksCSV  = lazyregexp.New(`^Key,Value\r?\n`)
)

// Source describes a file that is to be imported.
type Source struct {
	// Format is "env", "json" or "yaml". With "" or "auto", the format is detected, and the exports
	// of other tools are recognized too.
	Format string
	// Env holds the variables that ${NAME} in a .env file can use, besides those of the file.
	Env map[string]string
	// Path is the file's path or "-", and Destination is the secret as VAULT/PATH. They are
	// optional, and appear only in the commands that errors suggest.
	Path, Destination string
	// SkipImported leaves out the variables of a .env file that only refer to Destination or to
	// secrets below it, as they do after `hizo secret import --rewrite`. No field may then remain.
	SkipImported bool
}

// The cluster's limits for one version of a secret. They are checked here so that a file that
// exceeds them is rejected before any of its secrets is stored.
const (
	MaxFields = 512
	maxSize   = 512 << 10 // all field names and values, in bytes
)

// Parse parses a secrets file. The result has at least one secret, and each secret has at least one
// field. Parse rejects a file that holds ciphertext or references in place of values.
func (src Source) Parse(text []byte) (*File, error) {
	// Skip the checks for ciphertext if the file is Hizo's own export. Its values were stored on
	// purpose, and must be importable again.
	var object map[string]json.RawMessage
	exported := json.Unmarshal(text, &object) == nil && len(object) == 1 && object["$secrets"] != nil
	if err := src.CheckFile(text); err != nil && !exported {
		return nil, err
	}
	f, err := src.parse(text, true)
	if err != nil {
		return nil, err
	}
	for _, path := range slices.Sorted(maps.Keys(f.Secrets)) {
		s, size := f.Secrets[path], 0
		for _, field := range s.Names() {
			size += len(field) + len(s.Fields[field])
		}
		if len(s.Fields) > MaxFields || size > maxSize {
			return nil, fmt.Errorf("%s has more than %d fields or %d KiB: split it into several secrets",
				cmp.Or(path, "the secret"), MaxFields, maxSize>>10)
		}
		if exported {
			continue
		}
		warnings, err := src.checkSecret(s)
		if err != nil {
			return nil, err
		}
		for _, w := range warnings {
			f.Notes = append(f.Notes, strings.TrimPrefix(path+"#"+w, "#"))
		}
	}
	return f, nil
}

// ParseEdited parses a secret that a user has edited, in the format "env" or "json". Unlike
// Source.Parse, it also accepts values that look like ciphertext or references.
func ParseEdited(text []byte, format string) (*File, error) {
	return Source{Format: format}.parse(text, false)
}

// parse parses a file. If manifests is true, it recognizes Kubernetes objects in any JSON or YAML.
func (src Source) parse(text []byte, manifests bool) (*File, error) {
	if !utf8.Valid(text) {
		return nil, errors.New("the file is not UTF-8: save it in that encoding")
	}
	f := &File{Format: src.Format, Secrets: map[string]Secret{}}
	body, auto := bytes.TrimPrefix(text, []byte("\ufeff")), src.Format == "" || src.Format == "auto"
	var docs []json.RawMessage
	var err error
	switch {
	case src.Format == "env", auto && looksDotenv().Match(body):
		f.Format, err = "env", f.dotenv(text, src)
	case auto && looksCSV().Match(body):
		f.Format, err = "Infisical", f.csv(body)
	case src.Format == "json", auto && looksJSON().Match(body):
		f.Format = "json"
		docs, err = documents(body)
	default:
		f.Format = "yaml"
		if body, err = yamlToJSON(body); err == nil {
			docs, err = documents(body)
		}
	}
	if manifests && slices.ContainsFunc(docs, func(doc json.RawMessage) bool { return isManifest(doc) }) {
		f.Format, err, docs = kubernetes, f.kubernetes(docs, src), nil
	}
	for _, doc := range docs {
		tool := ""
		if auto {
			if err := src.checkEnvelope(doc); err != nil {
				return nil, err
			}
			tool = recognize(doc)
		}
		f.Format = cmp.Or(tool, f.Format)
		if err := f.export(tool, doc, len(docs) > 1); err != nil {
			return nil, err
		}
	}
	if err == nil && len(f.Secrets) == 0 {
		err = errors.New("the file has no values")
	}
	return f, err
}

// add adds a field to a secret.
func (f *File) add(path, field string, value []byte, isJSON bool) error {
	s := f.Secrets[path]
	// Leave the field name out of the error. In a malformed file, the name could be a secret value.
	if _, err := name.Field(field); err != nil {
		return fmt.Errorf("the name of field number %d is not valid: use up to %d letters, digits, '-', '_' and '.'",
			len(s.Fields)+1, name.MaxField)
	}
	if _, twice := s.Fields[field]; twice {
		return fmt.Errorf("the field %s is given twice: remove or rename one of them", field)
	}
	if s.Fields == nil {
		s.Fields = map[string][]byte{}
	}
	if s.Fields[field] = value; isJSON {
		i, _ := slices.BinarySearch(s.JSON, field)
		s.JSON = slices.Insert(s.JSON, i, field)
	}
	f.Secrets[path] = s
	return nil
}

// imported returns the references of a value, if SkipImported applies to it.
func (src Source) imported(value string) (refs []name.Reference) {
	for _, text := range name.References(value) {
		ref, err := name.ParseGrant(text)
		// An import writes other text around a reference only for a split URL, which has its own secret.
		where := ref.Resource.String()
		own := text == value && where == src.Destination || strings.HasPrefix(where, src.Destination+"/")
		if err != nil || !src.SkipImported || !own {
			return nil
		}
		refs = append(refs, ref)
	}
	return refs
}

func (f *File) dotenv(text []byte, src Source) error {
	parsed, err := dotenv.Parse(string(text), src.Env, nil)
	f.Notes = append(f.Notes, parsed.Warnings...)
	if len(parsed.Inherited) > 0 {
		f.Notes = append(f.Notes,
			"values are expanded with these variables of your environment: "+strings.Join(parsed.Inherited, ", "))
	}
	for _, v := range parsed.Variables {
		delete(f.Secrets[""].Fields, v.Name) // the last assignment counts
		err = cmp.Or(err, f.add("", v.Name, []byte(v.Value), false))
		if refs := src.imported(v.Value); refs != nil {
			f.References = append(f.References, refs...)
			delete(f.Secrets[""].Fields, v.Name)
		}
	}
	return err
}

func (f *File) csv(text []byte) error {
	rows, err := csv.NewReader(bytes.NewReader(text)).ReadAll()
	if err != nil {
		return err
	}
	for _, row := range rows[1:] {
		err = cmp.Or(err, f.add("", row[0], []byte(row[1]), false))
	}
	return err
}

// documents splits a sequence of concatenated JSON values, as produced by calling a tool once for
// each secret.
func documents(text []byte) (docs []json.RawMessage, _ error) {
	for d := json.NewDecoder(bytes.NewReader(text)); ; {
		var doc json.RawMessage
		err := d.Decode(&doc)
		if errors.Is(err, io.EOF) {
			return docs, nil
		}
		if err != nil {
			if e, ok := errors.AsType[*json.SyntaxError](err); ok {
				text = text[:min(int(e.Offset), len(text))]
			}
			return nil, fmt.Errorf("line %d: this is not valid JSON", 1+bytes.Count(text, []byte("\n")))
		}
		docs = append(docs, doc)
	}
}

// object adds the members of a JSON object to a secret.
func (f *File) object(path string, doc []byte) error {
	return members(doc, func(field string, raw json.RawMessage) error {
		var wrapper map[string]json.RawMessage
		if json.Unmarshal(raw, &wrapper) == nil && len(wrapper) == 1 {
			if encoded, ok := wrapper["$base64"]; ok {
				var value []byte
				if err := decode(encoded, &value); err != nil {
					return err
				}
				return f.add(path, field, value, false)
			}
			if inner, ok := wrapper["$json"]; ok {
				raw = inner
			}
		}
		return f.addJSON(path, field, raw)
	})
}

func (f *File) addJSON(path, field string, raw json.RawMessage) error {
	var text string
	if json.Unmarshal(raw, &text) == nil { // succeeds for a JSON string and for null
		return f.add(path, field, []byte(text), string(raw) == "null")
	}
	return f.add(path, field, marshal(raw), true)
}

// Literal parses a JSON object as a secret. Unlike Parse, it gives the keys "$base64" and "$json"
// no special meaning.
func Literal(doc []byte) (Secret, error) {
	f := &File{Secrets: map[string]Secret{}}
	err := members(doc, func(field string, raw json.RawMessage) error { return f.addJSON("", field, raw) })
	return f.Secrets[""], err
}

// members calls visit for each member of a JSON object, in order. Decoding into a map would hide
// duplicate names.
func members(doc []byte, visit func(key string, value json.RawMessage) error) error {
	d := json.NewDecoder(bytes.NewReader(doc))
	if t, _ := d.Token(); t != json.Delim('{') {
		return errors.New(
			"the file does not consist of names and values: write NAME=VALUE, NAME: VALUE or a JSON object")
	}
	for d.More() {
		var value json.RawMessage
		key, err := d.Token()
		if err != nil || d.Decode(&value) != nil {
			return errShape
		}
		if err := visit(fmt.Sprint(key), value); err != nil {
			return err
		}
	}
	return nil
}

var errShape = errors.New(
	"the export has an unexpected form: export it again, or pass --from json for plain names and values")

func decode(doc []byte, into any) error {
	if json.Unmarshal(doc, into) != nil {
		return errShape
	}
	return nil
}

// has reports whether doc is an object with all these keys.
func has(doc []byte, keys ...string) bool {
	var object map[string]json.RawMessage
	return json.Unmarshal(doc, &object) == nil && object != nil &&
		!slices.ContainsFunc(keys, func(k string) bool { return object[k] == nil })
}
