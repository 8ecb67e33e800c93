package secrets

import (
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/web/internal/frame"
	"github.com/hizo/hizo/fsm"
)

func loadNew(r *frame.Request) (frame.Page, error) {
	view, err := loadDestination(r)
	return frame.Page{Title: "New secret", Data: view, Commands: []string{
		frame.Command("hizo secret put", view.example(), "FIELD", "--cas", "0"),
		frame.Command("hizo secret annotate", view.example(), "FIELD", "--expires", "90d", "--owner", "OWNER"),
	}}, err
}

// newField is a row of the form for a new secret.
type newField struct {
	name, value string
	expires     int64 // Unix seconds; 0 for none
}

// readFields returns the rows of the form that are not blank.
func readFields(r *frame.Request) (fields []newField, _ error) {
	seen := map[string]bool{}
	for i, field := range r.PostForm["field"] {
		cell := func(column string) string {
			if cells := r.PostForm[column]; i < len(cells) {
				return cells[i]
			}
			return ""
		}
		invalid := func(column, text string) error { return frame.InvalidField(fmt.Sprint(column, "#", i), text) }
		f := newField{name: strings.TrimSpace(field), value: cell("value")}
		_, badName := name.Field(f.name)
		date, badDate := time.Parse(time.DateOnly, cell("expires"))
		switch {
		case f.name+f.value+cell("expires") == "":
			continue
		case badName != nil: // not quoted, because it may be a value in the wrong column
			return nil, invalid("field", "Enter a name of letters, digits, `-`, `_` and `.`")
		case seen[f.name]:
			return nil, invalid("field", "Another field has this name.")
		case f.value == "":
			return nil, invalid("value", "Enter a value, or clear this row.")
		case cell("expires") == "":
		case badDate != nil || date.Unix() <= 0:
			return nil, invalid("expires", "Enter a date, such as 2030-06-30.")
		default:
			f.expires = date.Unix()
		}
		fields, seen[f.name] = append(fields, f), true
	}
	if len(fields) == 0 {
		return nil, frame.InvalidField("field", "A secret needs at least one field.")
	}
	return fields, nil
}

// readLabel returns the owner or description, or nil if it is blank. It checks the server's limits
// in advance, because labels are stored after the secret.
func readLabel(r *frame.Request, field string, limit int) (*string, error) {
	text := r.Get(field)
	switch {
	case text == "":
		return nil, nil
	case len(text) > limit || strings.ContainsFunc(text, unicode.IsControl):
		return nil, frame.InvalidField(field, fmt.Sprintf("Use at most %d bytes, without control characters.", limit))
	}
	return &text, nil
}

func create(r *frame.Request) (none frame.Outcome, _ error) {
	secret, err := readDestination(r)
	if err != nil {
		return none, err
	}
	fields, err := readFields(r)
	if err != nil {
		return none, err
	}
	labels := &hizov1.PutMetadataRequest{Vault: secret.Vault, Path: secret.Path, ExpiresUnix: map[string]int64{}}
	if labels.Description, err = readLabel(r, "description", fsm.MaxDescription); err != nil {
		return none, err
	}
	if labels.Owner, err = readLabel(r, "owner", fsm.MaxOwner); err != nil {
		return none, err
	}
	put := &hizov1.PutRequest{Vault: secret.Vault, Path: secret.Path, Fields: map[string][]byte{}, Cas: new(uint32(0))}
	for _, f := range fields {
		value, question := r.ConfirmValue(f.name, f.value)
		if question != nil {
			return *question, nil
		}
		if put.Fields[f.name] = []byte(value); f.expires != 0 {
			labels.ExpiresUnix[f.name] = f.expires
		}
	}
	client := hizov1.NewSecretServiceClient(r.Conn)
	if _, err = client.Put(r.Ctx, put); isStale(err, 0) {
		return none, frame.OnField("path", errExists)
	}
	if err == nil && (labels.Description != nil || labels.Owner != nil || len(labels.ExpiresUnix) > 0) {
		_, err = client.PutMetadata(r.Step(1), labels)
	}
	return frame.Outcome{Go: frame.URL("/secret", "name", secret.String())}, err
}

// errExists is not an error for invalid input, so the form keeps its values.
var errExists = apierror.Newf(hizov1.ReasonExists,
	"A secret with this name exists. Choose another name, or edit that secret.")

// isStale reports whether a write has failed because the secret's current version is not `version`.
func isStale(err error, version uint32) bool {
	current, known := frame.InfoOf(err)[hizov1.InfoCurrentVersion]
	return known && current != fmt.Sprint(version)
}
