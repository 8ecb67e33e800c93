package server

import (
	"bytes"
	"context"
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
	return request.UnmarshalJSON(e.data, into)
}
