package server

import (
	"context"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
)

// This file bounds the memory that decoding a request allocates. The size of a request is not enough
// for that: an empty list element takes two bytes on the wire, and about a hundred when decoded.

const (
	// maxElements bounds the list elements, map entries and nested messages of one request together.
	// The largest valid requests have about 1,500.
	maxElements = 4096
	// elementSize is the memory reserved for each of them, in bytes.
	elementSize = 512
)

// admitElements runs before a request with n elements is decoded. It rejects too many, and reserves
// memory for the others.
func admitElements(ctx context.Context, n int) error {
	if n > maxElements {
		return apierror.Newf(hizov1.ReasonTooLarge, "the request has more than %d list elements and map entries: split it", maxElements)
	}
	return reserveElements(ctx, n)
}

// reserveElements reserves memory for n decoded elements, unless callSize covers them.
func reserveElements(ctx context.Context, n int) error {
	if a, ok := admissionOf(ctx); ok && n*elementSize > callSize {
		return a.reserve(ctx, n*elementSize)
	}
	return nil
}

// countProtoElements adds the elements of an encoded message to n, without allocating. It stops above
// maxElements, which also bounds its recursion, and at malformed input, where the decoder stops too.
func countProtoElements(n int, wire []byte, message protoreflect.MessageDescriptor) int {
	for len(wire) > 0 && n <= maxElements {
		number, kind, tagSize := protowire.ConsumeTag(wire)
		if tagSize < 0 {
			break
		}
		if kind == protowire.StartGroupType { // no request has groups, and skipping nested ones needs a deep stack
			return maxElements + 1
		}
		size := protowire.ConsumeFieldValue(number, kind, wire[tagSize:])
		if size < 0 {
			break
		}
		var content []byte
		if kind == protowire.BytesType {
			content, _ = protowire.ConsumeBytes(wire[tagSize:])
		}
		wire = wire[tagSize+size:]
		switch field := message.Fields().ByNumber(number); {
		case field == nil: // the decoder keeps its bytes
		case field.Message() != nil:
			n = countProtoElements(n+1, content, field.Message())
		case field.IsList() && field.Kind() != protoreflect.StringKind && field.Kind() != protoreflect.BytesKind:
			n += max(1, len(content)) // packed numbers take at least one byte each
		case field.IsList(), field.ContainingOneof() != nil: // each occurrence allocates
			n++
		}
	}
	return n
}

// countJSONElements returns an upper bound of the elements of a JSON text.
func countJSONElements(text []byte) (n int) {
	quoted := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			quoted = !quoted
		case quoted && c == '\\':
			i++
		case !quoted && (c == ',' || c == '[' || c == '{'):
			n++
		}
	}
	return n
}
