package apierror

import (
	"maps"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

// ElideInput returns the error for a request without the credentials that were pasted into the
// request by mistake. See name.ElideCredentials.
func ElideInput(err error, request any) error {
	m, ok := request.(proto.Message)
	if err == nil || !ok || From(err).Message == "" {
		return err
	}
	return Elide(err, Inputs(m))
}

// Elide is like ElideInput, for a list of inputs.
func Elide(err error, inputs []string) error {
	e := *From(err)
	elided := name.ElideCredentials(e.Message, inputs)
	if elided == e.Message {
		return err
	}
	e.Message, e.Info = elided, maps.Clone(e.Info)
	if missing, ok := e.Info[hizov1.InfoMissing]; ok {
		e.Info[hizov1.InfoMissing] = name.ElideCredentials(missing, inputs)
	}
	return &e
}

// Inputs returns the strings in a request, at any depth.
func Inputs(request proto.Message) (list []string) {
	var add func(v protoreflect.Value)
	add = func(v protoreflect.Value) {
		switch v := v.Interface().(type) {
		case string:
			list = append(list, v)
		case protoreflect.Message:
			for _, field := range v.Range {
				add(field)
			}
		case protoreflect.List:
			for i := range v.Len() {
				add(v.Get(i))
			}
		case protoreflect.Map:
			for key, value := range v.Range {
				add(key.Value())
				add(value)
			}
		}
	}
	add(protoreflect.ValueOfMessage(request.ProtoReflect()))
	return list
}
