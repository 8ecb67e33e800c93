package api

import (
	"encoding/base64"
	"slices"
	"strconv"

	"github.com/hizo/hizo/api/hizov1"
)

// appendPlainReveal appends the same JSON as protojson for the most frequent answer: a reveal in which nothing has to be escaped.
// It reports false for any other. For these answers, protojson took a fifteenth of the leader's time.
func appendPlainReveal(b []byte, r *hizov1.RevealResponse) ([]byte, bool) {
	if r.Metadata != nil || len(r.JsonFields) > 0 {
		return nil, false
	}
	names := make([]string, 0, 8)
	for name, value := range r.Fields {
		if !plainJSON(name) || !plainJSON(value) {
			return nil, false
		}
		names = append(names, name)
	}
	slices.Sort(names)
	fields := func(encode func(b, value []byte) []byte) {
		for i, name := range names {
			if i > 0 {
				b = append(b, ',')
			}
			b = append(append(append(b, '"'), name...), `":"`...)
			b = append(encode(b, r.Fields[name]), '"')
		}
	}
	b = strconv.AppendUint(append(b, `{"version":`...), uint64(r.Version), 10)
	b = strconv.AppendInt(append(b, `,"createdUnix":"`...), r.CreatedUnix, 10)
	b = append(b, `","fields":{`...)
	fields(base64.StdEncoding.AppendEncode)
	b = append(b, `},"text":{`...)
	fields(func(b, value []byte) []byte { return append(b, value...) })
	b = strconv.AppendUint(append(b, `},"auditSequence":"`...), r.AuditSequence, 10)
	return append(b, `","jsonFields":[]}`...), true
}

// plainJSON reports whether a text is ASCII that a JSON string holds as it is (RFC 8259, section 7).
func plainJSON[T string | []byte](text T) bool {
	for i := range len(text) {
		if c := text[i]; c < ' ' || c > '~' || c == '"' || c == '\\' {
			return false
		}
	}
	return true
}
