package secretfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"

	"github.com/hizo/hizo/api/varfile"
)

// yamlToJSON converts YAML to JSON and preserves the spelling of scalars. The library's conversion
// would turn the PIN 007 into 7, and 1.10 into 1.1.
func yamlToJSON(text []byte) (out []byte, err error) {
	file, err := varfile.ParseYAML(strings.ReplaceAll(string(text), "\r\n", "\n"))
	if e, ok := errors.AsType[yaml.Error](err); ok && e.GetToken() != nil {
		return nil, fmt.Errorf("line %d: this is not valid YAML, or a name is given twice", e.GetToken().Position.Line)
	}
	if err != nil {
		return nil, errors.New("the file is not valid YAML")
	}
	for _, doc := range file.Docs {
		if doc.Body != nil {
			if out, err = appendYAML(append(out, '\n'), doc.Body); err != nil {
				return nil, err
			}
		}
	}
	return out, nil
}

func appendYAML(out []byte, node ast.Node) (_ []byte, err error) {
	switch n := node.(type) {
	case *ast.MappingNode:
		out = append(out, '{')
		for _, pair := range n.Values {
			key, ok := scalar(pair.Key)
			if !ok {
				return nil, unsupported(pair.Key)
			}
			if out, err = appendYAML(fmt.Appendf(out, "%s:", marshal(key)), pair.Value); err != nil {
				return nil, err
			}
			out = append(out, ',')
		}
		return append(bytes.TrimSuffix(out, []byte(",")), '}'), nil
	case *ast.SequenceNode:
		out = append(out, '[')
		for _, item := range n.Values {
			if out, err = appendYAML(out, item); err != nil {
				return nil, err
			}
			out = append(out, ',')
		}
		return append(bytes.TrimSuffix(out, []byte(",")), ']'), nil
	case *ast.TagNode:
		switch text, ok := scalar(n.Value); {
		case ok && n.Start.Value == "!!str":
			return append(out, marshal(text)...), nil
		case ok && n.Start.Value == "!!binary":
			return append(out, marshal(map[string]string{"$base64": strings.Join(strings.Fields(text), "")})...), nil
		}
	case *ast.NullNode:
		return append(out, "null"...), nil
	}
	text, ok := scalar(node)
	if !ok {
		return nil, unsupported(node)
	}
	switch node.GetToken().Type {
	case token.SingleQuoteType, token.DoubleQuoteType, token.LiteralType, token.FoldedType:
	default:
		if json.Valid([]byte(text)) {
			return append(out, text...), nil
		}
	}
	return append(out, marshal(text)...), nil
}

// scalar returns the text of a scalar.
func scalar(node ast.Node) (string, bool) {
	switch n := node.(type) {
	case *ast.StringNode:
		return n.Value, true
	case *ast.LiteralNode:
		return n.Value.Value, true
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode, *ast.InfinityNode, *ast.NanNode:
		return n.GetToken().Value, true
	}
	return "", false
}

func unsupported(node ast.Node) error {
	return fmt.Errorf("line %d: anchors, aliases and tags of YAML are not read: write the value out, in quotes",
		node.GetToken().Position.Line)
}
