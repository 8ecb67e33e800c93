package varfile

import (
	"encoding/json"
	"errors"
	"io"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"

	"github.com/hizo/hizo/api/dotenv"
)

func (f *finder) dotenv() error {
	// Do not expand variables. Ciphertext can be replaced only on the line where it literally
	// appears.
	file, err := dotenv.Parse(f.text, nil, func(dotenv.Variable) (string, error) { return "", nil })
	if err != nil {
		return err
	}
	for _, v := range file.Variables {
		if err := f.add(entry{key: v.Name, value: v.Value, line: v.Line, start: f.line(v.Line)}); err != nil {
			return err
		}
	}
	return nil
}

// json finds the string values in a JSON file. It locates each string by the end offset that the
// decoder reports.
func (f *finder) json() error {
	d := json.NewDecoder(strings.NewReader(f.text))
	d.UseNumber()
	for {
		_, err := f.jsonValue(d, "")
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			if e, ok := errors.AsType[*Error](err); ok {
				return e
			}
			// Do not wrap the JSON library's error, which may quote secrets from the file.
			return &Error{Line: f.lineAt(int(d.InputOffset())), Reason: "the file is not valid JSON"}
		}
	}
}

// jsonValue reads one JSON value. If the value is a string, it returns an entry instead of adding
// it to the results. The caller must add it, because the variable's name may be in the enclosing
// object, which only the caller sees.
func (f *finder) jsonValue(d *json.Decoder, key string) (*entry, error) {
	before := int(d.InputOffset())
	token, err := d.Token()
	if err != nil {
		return nil, err
	}
	switch token := token.(type) {
	case string:
		end := int(d.InputOffset())
		return &entry{key: key, value: token, line: f.lineAt(end), start: before, end: end}, nil
	case json.Delim:
		var entries []entry
		for d.More() {
			inner := key
			if token == '{' {
				k, err := d.Token()
				if err != nil {
					return nil, err
				}
				inner = k.(string) // the decoder accepts only strings as object keys
			}
			e, err := f.jsonValue(d, inner)
			if err != nil {
				return nil, err
			}
			if e != nil {
				entries = append(entries, *e)
			}
		}
		if _, err := d.Token(); err != nil {
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
		return nil, f.group(entries)
	}
	return nil, nil
}

// ParseYAML parses all documents of a YAML file. Its errors can quote the file.
//
// The YAML library (version 1.19) silently stops parsing at a document that is empty or has only
// comments. Such documents are common in the output of Helm, so ParseYAML removes them first.
func ParseYAML(text string) (*ast.File, error) {
	var tokens token.Tokens
	for _, t := range lexer.Tokenize(text) {
		empty := t.Type == token.DocumentHeaderType && len(tokens) > 0 && tokens[len(tokens)-1].Type == t.Type
		if !empty && t.Type != token.CommentType {
			tokens = append(tokens, t)
		}
	}
	return parser.Parse(tokens, 0)
}

func (f *finder) yaml() error {
	file, err := ParseYAML(f.text)
	if err != nil {
		// the YAML library's error could quote secrets from the file
		return &Error{Line: 1, Reason: "the file is not valid YAML"}
	}
	for _, doc := range file.Docs {
		e, err := f.yamlNode(doc.Body, "")
		if err != nil {
			return err
		}
		if e != nil {
			if err := f.add(*e); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *finder) yamlNode(node ast.Node, key string) (*entry, error) {
	var entries []entry
	collect := func(n ast.Node, key string) error {
		e, err := f.yamlNode(n, key)
		if e != nil {
			entries = append(entries, *e)
		}
		return err
	}
	pair := func(v *ast.MappingValueNode) error {
		k := ""
		if token := v.Key.GetToken(); token != nil {
			k = token.Value
		}
		return collect(v.Value, k)
	}
	switch n := node.(type) {
	case *ast.MappingNode:
		for _, v := range n.Values {
			if err := pair(v); err != nil {
				return nil, err
			}
		}
	case *ast.MappingValueNode:
		if err := pair(n); err != nil {
			return nil, err
		}
	case *ast.SequenceNode:
		for _, v := range n.Values {
			if err := collect(v, key); err != nil {
				return nil, err
			}
		}
	case *ast.AnchorNode:
		return f.yamlNode(n.Value, key)
	case *ast.TagNode:
		return f.yamlNode(n.Value, key)
	case *ast.StringNode:
		return f.yamlText(n.Value, n.GetToken().Position.Line, key), nil
	case *ast.LiteralNode:
		// The text of a YAML block scalar begins on the line after the | or > indicator. An
		// encrypted variable is always a single line, so only that line needs to be searched.
		return f.yamlText(strings.TrimRight(n.Value.Value, "\n"), n.GetToken().Position.Line+1, key), nil
	}
	return nil, f.group(entries)
}

func (f *finder) yamlText(value string, line int, key string) *entry {
	return &entry{key: key, value: value, line: line, start: f.line(line)}
}
