package server

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/hizo/hizo/api/internal/request"
)

// A user must not be able to send plain text in a bytes field by mistake. Every bytes field of a
// request must therefore either hold only machine-generated content, or reject plain text and have
// a companion field that accepts text.
func TestNoRequestTakesTextForBytes(t *testing.T) {
	madeByPrograms := []string{
		"continuation", "clientKey", "codeHash", "code", "rootsPem", "executionKey", "csr",
	}
	checked := 0
	protoregistry.GlobalTypes.RangeMessages(func(kind protoreflect.MessageType) bool {
		message := kind.Descriptor()
		if message.ParentFile().Package() != "hizo.v1" || !strings.HasSuffix(string(message.Name()), "Request") {
			return true
		}
		for i := range message.Fields().Len() {
			field := message.Fields().Get(i)
			value, textName, form := field, field.JSONName()+"Text", `{%q:%q}`
			if field.IsMap() {
				value, textName, form = field.MapValue(), "text", `{%q:{"a":%q}}`
			}
			if value.Kind() != protoreflect.BytesKind || slices.Contains(madeByPrograms, field.JSONName()) {
				continue
			}
			checked++
			decode := func(name string) (string, error) {
				m := kind.New().Interface()
				err := (&encoded{data: fmt.Appendf(nil, form, name, "hunter2"), json: true}).decode(t.Context(), m)
				if err == nil {
					err = request.TextToBytes(m)
				}
				return protojson.Format(m), err
			}
			if got, err := decode(field.JSONName()); err == nil {
				t.Errorf("%s takes text for bytes: %s", field.FullName(), got)
			}
			if got, err := decode(textName); err != nil || !strings.Contains(got, "aHVudGVyMg==") ||
				strings.Contains(got, "hunter2") {
				t.Errorf("%s does not get the text of %s: %s, %v", field.FullName(), textName, got, err)
			}
		}
		return true
	})
	if checked < 9 {
		t.Errorf("only %d fields were checked", checked)
	}
}
