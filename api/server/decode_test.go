package server

import (
	"bytes"
	"cmp"
	"context"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/transport/limit"
)

// repeat returns an encoded request in which one list or map field has n elements of minimal size.
// `path` is the chain of nested fields that leads to that field.
func repeat(path []protoreflect.FieldDescriptor, n int, json bool) []byte {
	field := path[0]
	switch {
	case json && len(path) > 1:
		inner := string(repeat(path[1:], n, json))
		if field.IsList() {
			inner = "[" + inner + "]"
		}
		return []byte(`{"` + field.JSONName() + `":` + inner + `}`)
	case json && field.IsMap():
		var entries []string
		value := `""`
		if field.MapValue().Kind() == protoreflect.Int64Kind {
			value = "0"
		}
		for i := range n {
			entries = append(entries, `"`+strconv.Itoa(i)+`":`+value)
		}
		return []byte(`{"` + field.JSONName() + `":{` + strings.Join(entries, ",") + `}}`)
	case json:
		element := map[protoreflect.Kind]string{
			protoreflect.MessageKind: "{}", protoreflect.StringKind: `""`,
		}[field.Kind()]
		element = cmp.Or(element, "0")
		return []byte(`{"` + field.JSONName() + `":[` + strings.Repeat(element+",", n-1) + element + `]}`)
	}
	with := func(content []byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(nil, field.Number(), protowire.BytesType), content)
	}
	switch {
	case len(path) > 1:
		return with(repeat(path[1:], n, json))
	case field.IsPacked():
		return with(make([]byte, n))
	case field.IsMap():
		var wire []byte
		for i := range n {
			wire = append(wire, with(protowire.AppendString([]byte{0x0a}, strconv.Itoa(i)))...)
		}
		return wire
	}
	return bytes.Repeat(with(nil), n)
}

// listPaths returns the paths to all lists and maps in a message.
func listPaths(message protoreflect.MessageDescriptor) (paths [][]protoreflect.FieldDescriptor) {
	for i := range message.Fields().Len() {
		field := message.Fields().Get(i)
		if field.Cardinality() == protoreflect.Repeated {
			paths = append(paths, []protoreflect.FieldDescriptor{field})
		}
		if field.Message() != nil && !field.IsMap() {
			for _, rest := range listPaths(field.Message()) {
				paths = append(paths, append([]protoreflect.FieldDescriptor{field}, rest...))
			}
		}
	}
	return paths
}

// Decoding a request allocates at most a small multiple of the request's size, plus the memory that
// the decoder has reserved. The test checks this for every list and map of every method, in
// protobuf and JSON. A request with more than request.MaxElements elements is not decoded at all.
func TestDecodingAllocatesWhatItReserves(t *testing.T) {
	tried := 0
	try := func(input protoreflect.MessageDescriptor, path []protoreflect.FieldDescriptor, n int, json bool) {
		kind, err := protoregistry.GlobalTypes.FindMessageByName(input.FullName())
		if err != nil {
			t.Fatal(err)
		}
		a := &admission{
			client: limit.Principal("a"), bytes: limit.NewPool(1<<30, 1<<30), stop: func(string) func() { return nil },
		}
		ctx := context.WithValue(t.Context(), admissionKey{}, a)
		// warm-up: the first decode initializes the message type
		_ = (&encoded{data: repeat(path, 1, json), json: json}).decode(ctx, kind.New().Interface())
		in := &encoded{data: repeat(path, n, json), json: json}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err = in.decode(ctx, kind.New().Interface())
		runtime.ReadMemStats(&after)
		allocated, limit := int(after.TotalAlloc-before.TotalAlloc), 4*len(in.data)+callSize+a.bytes.Used()
		if allocated > limit || (err != nil) != (n > request.MaxElements) {
			t.Errorf("%d of %s, JSON %t: allocated %d bytes of %d: %v", n, path[len(path)-1].FullName(), json,
				allocated, limit, err)
		}
		if a.finish(); a.bytes.Used() != 0 {
			t.Errorf("%d bytes are still reserved", a.bytes.Used())
		}
		tried++
	}
	protoregistry.GlobalFiles.RangeFilesByPackage("hizo.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			for j, methods := 0, file.Services().Get(i).Methods(); j < methods.Len(); j++ {
				input := methods.Get(j).Input()
				for _, path := range listPaths(input) {
					for _, n := range []int{request.MaxElements/2 - 8, 5 * request.MaxElements} {
						try(input, path, n, false)
						try(input, path, n, true)
					}
				}
			}
		}
		return true
	})
	if tried < 100 {
		t.Errorf("only %d requests were tried", tried)
	}
}
