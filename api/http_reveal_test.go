package api

import (
	"encoding/json"
	"reflect"
	"testing"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/hizo/hizo/api/hizov1"
)

func TestRevealsAreWrittenAsByProtojson(t *testing.T) {
	if n := new(hizov1.RevealResponse).ProtoReflect().Descriptor().Fields().Len(); n != 7 {
		t.Fatalf("RevealResponse has %d fields: teach appendReveal and this test the new ones", n)
	}
	answers := []*hizov1.RevealResponse{
		{}, {JsonFields: []string{"a", "b"}}, {Metadata: &hizov1.SecretMetadata{}}, {Fields: map[string][]byte{`a"`: nil, "A": {0xff}}},
	}
	for c := range 256 {
		answers = append(answers, &hizov1.RevealResponse{
			Version: 3, CreatedUnix: 1 << 40, AuditSequence: 1 << 63, Fields: map[string][]byte{"user": {'x', byte(c)}, "a": {}, "z": []byte("<&>ü\u2028😀")},
		})
	}
	parsed := func(b []byte, err error) (out any) {
		if err != nil || !utf8.Valid(b) || json.Unmarshal(b, &out) != nil {
			t.Fatalf("%q is not JSON: %v", b, err)
		}
		return out
	}
	for _, answer := range answers {
		got := parsed(codec{json: true}.Marshal(answer))
		answer.Text = map[string]string{}
		for name, value := range answer.Fields {
			if utf8.Valid(value) {
				answer.Text[name] = string(value)
			}
		}
		if want := parsed(protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(answer)); !reflect.DeepEqual(got, want) {
			t.Errorf("got  %q\nwant %q", got, want)
		}
	}
}
