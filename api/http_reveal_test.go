package api

import (
	"bytes"
	"encoding/json"
	"testing"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/hizo/hizo/api/hizov1"
)

func TestRevealsAreWrittenAsByProtojson(t *testing.T) {
	if n := new(hizov1.RevealResponse).ProtoReflect().Descriptor().Fields().Len(); n != 7 {
		t.Fatalf("RevealResponse has %d fields: teach appendPlainReveal and this test the new ones", n)
	}
	answers := []*hizov1.RevealResponse{
		{}, {JsonFields: []string{"a"}}, {Metadata: &hizov1.SecretMetadata{}}, {Fields: map[string][]byte{`a"`: nil}},
	}
	for c := range 256 {
		answers = append(answers, &hizov1.RevealResponse{
			Version: 3, CreatedUnix: 1 << 40, AuditSequence: 1 << 63, Fields: map[string][]byte{"user": {'x', byte(c)}, "a": {}, "z": []byte("<&>")},
		})
	}
	compact := func(b []byte, err error) string {
		var out bytes.Buffer
		if err != nil || json.Compact(&out, b) != nil {
			t.Fatalf("%q is not JSON: %v", b, err)
		}
		return out.String()
	}
	for _, answer := range answers {
		got := compact(codec{json: true}.Marshal(answer))
		answer.Text = map[string]string{}
		for name, value := range answer.Fields {
			if utf8.Valid(value) {
				answer.Text[name] = string(value)
			}
		}
		if want := compact(protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(answer)); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}
