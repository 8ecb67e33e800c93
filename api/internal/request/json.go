package request

import (
	"encoding/base64"
	"encoding/json"
	"regexp"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
)

// UnmarshalJSON decodes a request body into a message. Unknown names, duplicate names and secrets in
// unpadded base64 are errors with the reason INVALID. Errors never quote a value.
func UnmarshalJSON(body []byte, into proto.Message) error {
	if err := protojson.Unmarshal(body, into); err != nil {
		return describeJSONError(err)
	}
	switch into.(type) {
	case *hizov1.PutRequest, *hizov1.UpdateRequest, interface{ GetPasswordText() string },
		interface{ GetCredentialText() string }:
		return checkStrictBase64(body)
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
