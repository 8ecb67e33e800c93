package server

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"regexp"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
)

// codec is a connect.Codec for JSON or binary protobuf. Unmarshal only copies the bytes, and the
// method's handler decodes them later. A malformed body is therefore reported and counted like any
// other API error.
type codec struct{ json bool }

// Name implements connect.Codec.
func (c codec) Name() string {
	if c.json {
		return "json"
	}
	return "proto"
}

// Unmarshal implements connect.Codec. The destination must be an *encoded.
func (c codec) Unmarshal(data []byte, into any) error {
	*into.(*encoded) = encoded{data: bytes.Clone(data), json: c.json}
	clear(data) // data may contain a secret, and connect-go will reuse the buffer
	return nil
}

// Marshal implements connect.Codec. v is a proto.Message, or points to one.
func (c codec) Marshal(v any) ([]byte, error) { return c.MarshalAppend(nil, v) }

// MarshalAppend lets connect-go reuse its buffers.
func (c codec) MarshalAppend(b []byte, v any) ([]byte, error) {
	if p, ok := v.(*proto.Message); ok {
		v = *p
	}
	if !c.json {
		return proto.MarshalOptions{}.MarshalAppend(b, v.(proto.Message))
	}
	if revealed, ok := v.(*hizov1.RevealResponse); ok {
		revealed.Text = make(map[string]string, len(revealed.Fields))
		for field, value := range revealed.Fields {
			if utf8.Valid(value) {
				revealed.Text[field] = string(value)
			}
		}
	}
	return protojson.MarshalOptions{EmitDefaultValues: true}.MarshalAppend(b, v.(proto.Message))
}

// encoded is a request body that has not been decoded yet.
type encoded struct {
	data []byte
	json bool
}

// decode unmarshals the request into a message, and wipes the encoded bytes. Unknown and duplicate
// JSON names are errors. Errors never quote a value.
func (e *encoded) decode(ctx context.Context, into proto.Message) error {
	defer clear(e.data)
	if !e.json {
		if err := admitElements(ctx, request.CountProtoElements(0, e.data, into.ProtoReflect().Descriptor())); err != nil {
			return err
		}
		if proto.Unmarshal(e.data, into) != nil {
			return apierror.Newf(hizov1.ReasonInvalid,
				"the message is not what this method takes: compare it with the .proto files")
		}
		return nil
	}
	if err := admitElements(ctx, request.CountJSONElements(e.data)); err != nil {
		return err
	}
	if err := protojson.Unmarshal(e.data, into); err != nil {
		return describeJSONError(err)
	}
	switch into.(type) {
	case *hizov1.PutRequest, *hizov1.UpdateRequest, interface{ GetPasswordText() string },
		interface{ GetCredentialText() string }:
		return checkStrictBase64(e.data)
	}
	return nil
}

// jsonError extracts the parts of a protojson error message that contain no field values, and so
// are safe to return to the client. protojson has no typed errors, so the text must be matched. If
// that text changes, clients get a less precise message.
var jsonError = regexp.MustCompile(`^[^(]*(\(line \d+:\d+\)): (?:(unknown field|duplicate)(?: field| map key)? (?:("[\w.-]{1,64}")$)?|invalid value for (\w+) field (\w+):)?`)

const base64Advice = "send standard base64 with padding, or send text in `text`, `passwordText` or `credentialText`"

func describeJSONError(err error) error {
	found := make([]string, 6)
	copy(found, jsonError.FindStringSubmatch(err.Error()))
	position, kind, name, want, field := found[1], found[2], found[3], found[4], found[5]
	if position != "" {
		position = " " + position
	}
	if name != "" {
		position = " " + name + position
	}
	text := "the body is not a JSON object of the form that this method takes" + position +
		": compare it with /openapi.json"
	switch {
	case kind == "unknown field":
		text = "unknown field" + position + ": /openapi.json lists the fields"
	case kind == "duplicate":
		text = "duplicate name" + position + ": send each name once"
	case want == "bytes":
		text = "a field of bytes is not base64" + position + ": " + base64Advice
	case want != "":
		text = "wrong type of " + field + position + ": send a value of the type " + want
	}
	return apierror.Newf(hizov1.ReasonInvalid, "%s", text)
}

// checkStrictBase64 rejects values and passwords that are not canonical, padded base64. protojson
// also accepts unpadded base64. If a client sent the plain text "hunter2" by mistake, protojson
// would silently decode it to five unrelated bytes.
func checkStrictBase64(body []byte) error {
	var values struct {
		Fields, Set                   map[string]base64Text
		Password, Current, Credential base64Text
	}
	if json.Unmarshal(body, &values) != nil {
		return apierror.Newf(hizov1.ReasonInvalid, "a field of bytes is not base64: %s", base64Advice)
	}
	return nil
}

// base64Text validates a JSON string as base64, and discards it.
type base64Text struct{}

// UnmarshalText implements encoding.TextUnmarshaler. Line breaks are allowed, because base64(1)
// writes them.
func (*base64Text) UnmarshalText(text []byte) error {
	b, err := base64.StdEncoding.Strict().AppendDecode(nil, text)
	clear(b)
	return err
}
