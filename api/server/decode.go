package server

import (
	"context"
	"net/http"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
)

// This file limits the memory that decoding a request allocates. Limiting the request size is not
// enough: an empty list element takes two bytes on the wire, but about a hundred when decoded.

const (
	// maxElements limits the total number of list elements, map entries and nested messages in one
	// request. The largest valid requests have about 1,500.
	maxElements = 4096
	// elementSize is the memory reserved for each decoded element, in bytes.
	elementSize = 512
	// rawElementSize is the memory reserved for each element of a web form or a Vault API request,
	// in bytes. It is less than elementSize, because most of those elements are never decoded. Keep
	// it small enough that any secret up to Limits.Value fits in a principal's memory quota.
	rawElementSize = 64
	// maxHeaderLines limits the number of header lines in an HTTP request, so that their memory
	// stays within callSize.
	maxHeaderLines = 100
)

// admitElements is called before a request with n elements is decoded. It rejects the request if n
// is too large, and otherwise reserves memory for the elements.
func admitElements(ctx context.Context, n int) error {
	if n > maxElements {
		return apierror.Newf(hizov1.ReasonTooLarge,
			"the request has more than %d list elements and map entries: split it", maxElements)
	}
	return reserveDecoded(ctx, n*elementSize)
}

// admitHeaders bounds the memory that the headers and the query of an HTTP request use.
func admitHeaders(r *http.Request) error {
	lines := 0
	for _, values := range r.Header {
		lines += len(values)
	}
	if lines > maxHeaderLines {
		return apierror.Newf(hizov1.ReasonTooLarge, "the request has more than %d header lines: send fewer",
			maxHeaderLines)
	}
	return admitElements(r.Context(), strings.Count(r.URL.RawQuery, "&"))
}

// reserveDecoded reserves the given number of bytes of memory for a decoded request. It does
// nothing for sizes up to callSize, because that much is already reserved for every call.
func reserveDecoded(ctx context.Context, size int) error {
	if a, ok := admissionOf(ctx); ok && size > callSize {
		return a.reserve(ctx, size)
	}
	return nil
}

// countProtoElements counts the list elements, map entries and nested messages in an encoded
// message, without allocating. It adds the count to n and returns the total. It stops at malformed
// input, or once the total exceeds maxElements. That limit also bounds the recursion depth.
func countProtoElements(n int, wire []byte, message protoreflect.MessageDescriptor) int {
	for len(wire) > 0 && n <= maxElements {
		number, kind, tagSize := protowire.ConsumeTag(wire)
		if tagSize < 0 {
			break
		}
		// reject protobuf groups: no request uses them, and skipping nested groups would need a
		// deep stack
		if kind == protowire.StartGroupType {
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
		case field == nil: // unknown field, which the decoder keeps as raw bytes
		case field.Message() != nil:
			n = countProtoElements(n+1, content, field.Message())
		case field.IsList() && field.Kind() != protoreflect.StringKind && field.Kind() != protoreflect.BytesKind:
			n += max(1, len(content)) // packed numbers take at least one byte each
		// The decoder allocates memory for each occurrence of a repeated or oneof field.
		case field.IsList(), field.ContainingOneof() != nil:
			n++
		}
	}
	return n
}

// countJSONElements returns an upper bound on the number of array elements and object members in a
// JSON text.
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
