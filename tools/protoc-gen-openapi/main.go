// Command protoc-gen-openapi is a protoc plugin that generates openapi.json (OpenAPI 3.1). That
// file describes the hizo.v1 services as they are served over the Connect protocol. The parts that
// no .proto file defines come from base.json.
//
// The comment of a field can contain marks:
//   - "Required." at its start puts the field into the schema's `required` list.
//   - "One of: a, b." sets the `enum` of a string, or of the strings in a list.
//   - "Empty or one of: a, b." does the same, and also allows the empty string.
package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"math"
	"regexp"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"
)

//go:embed base.json
var base []byte

type object = map[string]any

type generator struct {
	*protogen.Plugin
	schemas object
}

func main() {
	protogen.Options{}.Run(func(p *protogen.Plugin) error {
		p.SupportedFeatures = uint64(pluginpb.CodeGeneratorResponse_FEATURE_PROTO3_OPTIONAL)
		var doc object
		if err := json.Unmarshal(base, &doc); err != nil {
			return err
		}
		g := generator{p, doc["components"].(object)["schemas"].(object)}
		for _, f := range p.Files {
			if f.Desc.Package() != "hizo.v1" {
				return nil // skip the internal node-to-node API
			}
			for _, s := range f.Services {
				for _, m := range s.Methods {
					doc["paths"].(object)[fmt.Sprintf("/%s/%s", s.Desc.FullName(),
						m.Desc.Name())] = object{"post": g.operation(m)}
				}
			}
		}
		out := json.NewEncoder(p.NewGeneratedFile("server/openapi.json", ""))
		out.SetIndent("", " ")
		return out.Encode(doc)
	})
}

func ref(name string) object { return object{"$ref": "#/components/" + name} }

// commentText returns the comments of a declaration as one line.
func commentText(c protogen.CommentSet) string {
	return strings.Join(strings.Fields(string(c.Leading+" "+c.Trailing)), " ")
}

// withDescription sets the description of the OpenAPI object o from the comments in the .proto
// file.
func withDescription(o object, c protogen.CommentSet) object {
	if text := commentText(c); text != "" {
		o["description"] = text
	}
	return o
}

func (g generator) operation(m *protogen.Method) object {
	media, response := "application/json", "The response."
	if m.Desc.IsStreamingServer() {
		media, response = "application/connect+json",
			"A stream of the Connect protocol. Each message, including the request, has a five-byte prefix."
	}
	content := func(m *protogen.Message) object { return object{media: object{"schema": g.message(m)}} }
	op := object{
		"operationId": m.Parent.GoName + "_" + m.GoName, "summary": m.GoName, "tags": []string{m.Parent.GoName},
		"requestBody": object{"required": true, "content": content(m.Input)},
		"responses": object{
			"200": object{"description": response, "content": content(m.Output)}, "default": ref("responses/Error"),
		},
	}
	if options, _ := m.Desc.Options().(*descriptorpb.MethodOptions); options.GetIdempotencyLevel() == descriptorpb.MethodOptions_IDEMPOTENCY_UNKNOWN {
		op["parameters"] = []object{ref("parameters/requestId")}
	}
	return withDescription(op, m.Comments)
}

// message adds the schema of a protobuf message to the document, and returns a $ref to that schema.
func (g generator) message(m *protogen.Message) object {
	name := string(m.Desc.FullName())
	if g.schemas[name] == nil {
		properties := object{}
		g.schemas[name] = withDescription(object{
			"type": "object", "properties": properties, "additionalProperties": false,
		}, m.Comments)
		var required []string
		for _, f := range m.Fields {
			properties[f.Desc.JSONName()] = withDescription(g.field(f), f.Comments)
			if strings.HasPrefix(commentText(f.Comments), "Required.") {
				required = append(required, f.Desc.JSONName())
			}
		}
		if required != nil {
			g.schemas[name].(object)["required"] = required
		}
	}
	return ref("schemas/" + name)
}

func (g generator) field(f *protogen.Field) object {
	switch {
	case f.Desc.IsMap():
		return object{"type": "object", "additionalProperties": g.value(f.Message.Fields[1])}
	case f.Desc.IsList():
		return object{"type": "array", "items": g.value(f)}
	}
	return g.value(f)
}

var enumMark = regexp.MustCompile(`(One|Empty or one) of: (.+?)\.(?: |$)`)

// value returns the schema of a field's value, following
// https://protobuf.dev/programming-guides/json/.
func (g generator) value(f *protogen.Field) object {
	switch kind := f.Desc.Kind(); kind {
	case protoreflect.MessageKind:
		return g.message(f.Message)
	case protoreflect.BoolKind:
		return object{"type": "boolean"}
	case protoreflect.StringKind:
		mark := enumMark.FindStringSubmatch(commentText(f.Comments))
		if mark == nil {
			return object{"type": "string"}
		}
		values := strings.Split(mark[2], ", ")
		if mark[1] != "One" {
			values = append(values, "")
		}
		return object{"type": "string", "enum": values}
	case protoreflect.BytesKind:
		return object{"type": "string", "contentEncoding": "base64"}
	case protoreflect.Int32Kind:
		return object{"type": "integer", "format": "int32"}
	case protoreflect.Uint32Kind:
		return object{"type": "integer", "format": "uint32", "minimum": 0, "maximum": uint32(math.MaxUint32)}
	case protoreflect.Int64Kind:
		return object{"type": []string{"string", "integer"}, "format": "int64", "pattern": "^-?[0-9]+$"}
	case protoreflect.Uint64Kind:
		return object{"type": []string{"string", "integer"}, "format": "uint64", "minimum": 0, "pattern": "^[0-9]+$"}
	}
	g.Error(fmt.Errorf("%s: add the type %s to tools/protoc-gen-openapi", f.Desc.FullName(), f.Desc.Kind()))
	return object{}
}
