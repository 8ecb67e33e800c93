package request

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// MaxElements limits the total number of list elements, map entries and nested messages in one
// request. The largest valid requests have about 1,500.
const MaxElements = 4096

// CountProtoElements counts the list elements, map entries and nested messages in an encoded
// message, without allocating. It adds the count to n and returns the total. It stops at malformed
// input, or once the total exceeds MaxElements. That limit also bounds the recursion depth.
func CountProtoElements(n int, wire []byte, message protoreflect.MessageDescriptor) int {
	for len(wire) > 0 && n <= MaxElements {
		number, kind, tagSize := protowire.ConsumeTag(wire)
		if tagSize < 0 {
			break
		}
		// reject protobuf groups: no request uses them, and skipping nested groups would need a
		// deep stack
		if kind == protowire.StartGroupType {
			return MaxElements + 1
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
			n = CountProtoElements(n+1, content, field.Message())
		case field.IsList() && field.Kind() != protoreflect.StringKind && field.Kind() != protoreflect.BytesKind:
			n += max(1, len(content)) // packed numbers take at least one byte each
		// The decoder allocates memory for each occurrence of a repeated or oneof field.
		case field.IsList(), field.ContainingOneof() != nil:
			n++
		}
	}
	return n
}

// CountJSONElements returns an upper bound on the number of array elements and object members in a
// JSON text.
func CountJSONElements(text []byte) (n int) {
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
