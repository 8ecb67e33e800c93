package sockapi

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"slices"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/secret"
)

// maxRequest is the size limit of a Request, in bytes.
const maxRequest = 4 << 20

// Request asks for the values of variables.
type Request struct {
	Variables []Variable `json:"variables"`
	// Inherit also asks for the variables of the run that serves the socket.
	Inherit bool `json:"inherit,omitempty"`
	// Files, with Inherit, also asks for the values that the run delivers in files and templates.
	Files bool `json:"files,omitempty"`
	// Pipeline, if not nil, is the pipeline (VAULT/NAME) that this run must have. "" means any.
	Pipeline *string `json:"pipeline,omitempty"`
}

// Variable is a variable with its reference, composition or encrypted value.
type Variable struct {
	Name string `json:"name"`
	Text string `json:"text"`
}

// ReadRequest reads a Request, and parses its variables.
func ReadRequest(w http.ResponseWriter, r *http.Request) (req Request, wants []values.Want, _ error) {
	if json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequest)).Decode(&req) != nil {
		return req, nil, Invalid(`send at most %d bytes: {"variables": [{"name": "KEY", "text": "hizo:v1:…"}]}`, maxRequest)
	}
	for _, v := range req.Variables {
		want, err := values.ParseWant(v.Name, v.Text)
		if err != nil {
			return req, nil, Invalid("the variable %s: %v", v.Name, err)
		}
		wants = append(wants, want)
	}
	return req, wants, nil
}

// Response is the response to a Request: either Values, or Error and Reason.
type Response struct {
	Values []Value `json:"values"`
	Error  string  `json:"error,omitempty"`
	Reason string  `json:"reason,omitempty"`
}

// Value is the JSON representation of a values.Value.
type Value struct {
	Encoded
	Name     string  `json:"name"`
	Secret   string  `json:"secret,omitempty"`
	Version  uint32  `json:"version,omitempty"`
	Text     string  `json:"text,omitempty"`
	Brokered bool    `json:"brokered,omitempty"`
	Parts    []Value `json:"parts,omitempty"`
}

// ReplyValues responds with the values, and wipes them.
func ReplyValues(w http.ResponseWriter, set *values.Set) {
	defer set.Wipe()
	Reply(w, http.StatusOK, Response{Values: encodeAll(set.Values)})
}

func encodeAll(all []values.Value) []Value {
	out := []Value{}
	for _, v := range all {
		out = append(out, Value{
			Encode(v.Bytes.Reveal()), v.Name, v.Secret, v.Version, v.Text, v.Brokered, encodeAll(v.Parts),
		})
	}
	return out
}

// Decode returns the values of a Response.
func Decode(all []Value) (out []values.Value, err error) {
	for _, v := range all {
		b := []byte(v.Value)
		if v.Encoding == "base64" {
			if b, err = base64.StdEncoding.DecodeString(v.Value); err != nil {
				return nil, err
			}
		}
		parts, err := Decode(v.Parts)
		if err != nil {
			return nil, err
		}
		out = append(out, values.Value{
			Name: v.Name, Bytes: secret.New(b), Secret: v.Secret, Version: v.Version, Text: v.Text,
			Brokered: v.Brokered, Parts: parts,
		})
	}
	return out, nil
}

// Decrypt serves a Request that has only encrypted variables. It does not respond if it fails.
func Decrypt(w http.ResponseWriter, r *http.Request, cluster *client.Client, execution string) error {
	_, wants, err := ReadRequest(w, r)
	if err != nil || slices.ContainsFunc(wants, func(w values.Want) bool { return w.Encrypted == "" }) {
		return cmp.Or(err, Invalid("only encrypted variables can be decrypted"))
	}
	job := values.Job{Execution: execution, Wants: wants}
	set, err := values.NewCluster(job, cluster, func(string, ...any) {}).Fetch(r.Context())
	if err == nil {
		ReplyValues(w, set)
	}
	return err
}
