package secretfile

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"unicode/utf8"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/dotenv"
)

// File is the parsed content of a secrets file.
type File struct {
	Format string
	// Each key is a path relative to the import destination. The key "" means the destination
	// itself.
	Secrets map[string]Secret
	Notes   []string // warnings for the user
}

var (
	looksDotenv = regexp.MustCompile(`^(\s*#.*\n)*\s*(export\s+)?[^\s:#"'{\[=]+\s*=`)
	looksJSON   = regexp.MustCompile(`^\s*[{\[]`)
	looksCSV    = regexp.MustCompile(`^Key,Value\r?\n`)
)

// Parse parses a secrets file. The format is "env", "json", "yaml" or "auto". With "auto", Parse
// detects the format, and also recognizes files exported by other tools. The result has at least
// one secret, and each secret has at least one field.
func Parse(text []byte, format string) (*File, error) {
	text = bytes.TrimPrefix(text, []byte("\ufeff"))
	if !utf8.Valid(text) {
		return nil, errors.New("the file is not UTF-8: save it in that encoding")
	}
	f := &File{Format: format, Secrets: map[string]Secret{}}
	var err error
	switch auto := format == "auto"; {
	case format == "env", auto && looksDotenv.Match(text):
		f.Format, err = "env", f.dotenv(text)
	case auto && looksCSV.Match(text):
		f.Format, err = "Infisical", f.csv(text)
	case format == "json", auto && looksJSON.Match(text):
		f.Format = "json"
		err = f.documents(text, auto)
	default:
		f.Format = "yaml"
		if text, err = yamlToJSON(text); err == nil {
			err = f.documents(text, auto)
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

func (f *File) dotenv(text []byte) error {
	variables, err := dotenv.Parse(string(text))
	for _, v := range variables {
		value := []byte(v.Value)
		if bytes.Contains(value, []byte("${")) || bytes.Contains(value, []byte(name.Scheme)) {
			f.Notes = append(f.Notes,
				"the value of "+v.Name+" seems to refer to another one: it is stored as it stands")
		}
		err = cmp.Or(err, f.add("", v.Name, value, false))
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

// documents reads a sequence of concatenated JSON values, as produced by calling a tool once for
// each secret.
func (f *File) documents(text []byte, auto bool) error {
	var docs []json.RawMessage
	for d := json.NewDecoder(bytes.NewReader(text)); ; {
		var doc json.RawMessage
		err := d.Decode(&doc)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			if e, ok := errors.AsType[*json.SyntaxError](err); ok {
				text = text[:min(int(e.Offset), len(text))]
			}
			return fmt.Errorf("line %d: this is not valid JSON", 1+bytes.Count(text, []byte("\n")))
		}
		docs = append(docs, doc)
	}
	for _, doc := range docs {
		tool := ""
		if auto {
			tool = recognize(doc)
		}
		f.Format = cmp.Or(tool, f.Format)
		if err := f.export(tool, doc, len(docs) > 1); err != nil {
			return err
		}
	}
	return nil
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
