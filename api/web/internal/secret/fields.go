package secret

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// field is a row of the table of fields.
type field struct {
	*hizov1.FieldsResponse_Field
	By      string // principal that stored the value; empty if unknown
	Rotated bool   // the rotation sets the field
}

// ExpiryDate returns the expiry date as the value of a date input.
func (f *field) ExpiryDate() string {
	if f.GetExpiresUnix() == 0 {
		return ""
	}
	return time.Unix(f.GetExpiresUnix(), 0).UTC().Format(time.DateOnly)
}

func listFields(r *frame.Request, of name.Resource, version uint32) ([]*hizov1.FieldsResponse_Field, error) {
	got, err := secrets(r).Fields(r.Ctx, &hizov1.FieldsRequest{
		Refs: []*hizov1.FieldsRequest_Ref{{Vault: of.Vault, Path: of.Path, Version: version}},
	})
	return got.GetFields(), err
}

// fields returns the fields of a version, or of the current one if version is 0.
func (s *secret) fields(r *frame.Request, version uint32) (rows []*field, _ error) {
	list, err := listFields(r, s.Resource, version)
	options := s.Rotation.GetOptions()
	for _, f := range list {
		row := &field{FieldsResponse_Field: f, By: s.authorAt(f.GetChangedUnix())}
		row.Rotated = s.Rotation != nil && (strings.HasPrefix(row.By, "node/") ||
			f.GetName() == cmp.Or(options["field"], options["password_field"], "password"))
		rows = append(rows, row)
	}
	return rows, err
}

// authorAt returns who stored a version at the given time, or "" if nobody or several did.
func (s *secret) authorAt(unix int64) (author string) {
	for _, v := range s.Versions.GetItems() {
		if v.GetCreatedUnix() != unix {
			continue
		}
		if author != "" && author != v.GetBy() {
			return ""
		}
		author = v.GetBy()
	}
	return author
}

type fieldsView struct {
	*secret
	Fields   []*field
	Timeline *timeline // nil unless a rotation is in progress or has failed
}

func loadFieldsTab(r *frame.Request, s *secret) (page frame.Page, err error) {
	view := &fieldsView{secret: s}
	page = frame.Page{Data: view, Commands: []string{frame.Command("hizo secret fields", s.Name)}}
	if s.Engineer {
		page.Commands = append(page.Commands, revealCommand(s, "FIELD", 0))
	}
	if s.Writes {
		page.Commands = append(page.Commands, frame.Command("hizo secret set", s.Name, "FIELD"))
	}
	if s.Readable() && !r.Live { // the names of fields are encrypted, so each listing is audited
		if view.Fields, err = s.fields(r, 0); err != nil {
			return page, err
		}
	}
	if s.Rotating() || s.Rotation.GetFailure() != "" {
		view.Timeline, err = loadTimeline(r, s)
	}
	return page, err
}

// fieldView is the data of the dialogs that are about fields.
type fieldView struct {
	*secret
	Fields  []*field
	Field   *field // the field that the URL names; nil if there is no such field
	Version uint32 // 0 for the current version
	Copy    bool   // the value goes to the clipboard instead of the page
	Impact  impact
}

func loadField(r *frame.Request, s *secret, version uint32) (view *fieldView, err error) {
	view = &fieldView{secret: s, Version: version}
	view.Fields, err = s.fields(r, version)
	if i := slices.IndexFunc(view.Fields, func(f *field) bool { return f.GetName() == r.Get("field") }); i >= 0 {
		view.Field = view.Fields[i]
	}
	return view, err
}

// requireField is like loadField for the current version, but fails if the field does not exist.
func requireField(r *frame.Request, s *secret) (*fieldView, error) {
	view, err := loadField(r, s, 0)
	if err == nil && view.Field == nil {
		err = frame.Invalid("The secret has no such field. Choose one from its list of fields.")
	}
	return view, err
}

func loadReferences(r *frame.Request, s *secret) (frame.Page, error) {
	view, err := loadField(r, s, 0)
	return frame.Page{Title: "Copy reference", Data: view, Commands: []string{
		frame.Command("hizo pipeline env set", s.Vault+"/my-pipeline", "VARIABLE="+s.Reference("FIELD")),
	}}, err
}

// Reference returns the reference to a field of the secret.
func (s *secret) Reference(field string) string {
	return name.Reference{Resource: s.Resource, Field: field}.String()
}

func revealCommand(s *secret, field string, version uint32) string {
	args := []string{s.Name, "--field", field, "--reason", "REASON"}
	if version != 0 {
		args = append(args, "--version", fmt.Sprint(version))
	}
	return frame.Command("hizo secret get", args...)
}

func loadReveal(r *frame.Request, s *secret) (frame.Page, error) {
	version, err := versionNumber(r)
	if err != nil {
		return frame.Page{}, err
	}
	view, err := loadField(r, s, version)
	page := frame.Page{Title: "Reveal a field", Data: view, Commands: []string{revealCommand(s, "FIELD", version)}}
	if f := view.Field; f != nil {
		page.Title, page.Commands[0] = "Reveal "+f.GetName(), revealCommand(s, f.GetName(), version)
		if view.Copy = r.Get("copy") != ""; view.Copy {
			page.Title = "Copy " + f.GetName()
		}
	}
	if version != 0 {
		page.Title += fmt.Sprint(" of v", version)
	}
	return page, err
}

func reveal(r *frame.Request, of name.Resource) (out frame.Outcome, _ error) {
	version, err := versionNumber(r)
	if err != nil {
		return out, err
	}
	field := r.Get("field")
	if field == "" { // Reveal would return all fields
		return out, frame.InvalidField("field", "Choose a field.")
	}
	got, err := secrets(r).Reveal(r.Ctx, &hizov1.RevealRequest{
		Vault: of.Vault, Path: of.Path, Version: version, Field: field, Reason: r.Get("reason"),
	})
	if err != nil {
		return out, err
	}
	value := got.GetFields()[field]
	defer clear(value)
	out.Message = fmt.Sprintf("Field `%s` of version %d. Audit record %d has your reason.", field, got.GetVersion(),
		got.GetAuditSequence())
	switch {
	case len(value) == 0:
		out.Message += " The value is empty."
	case !utf8.Valid(value) || slices.Contains(value, 0):
		out.Message += " The value is not text, so it is base64-encoded."
		out.Value = base64.StdEncoding.EncodeToString(value)
	default:
		out.Value = string(value)
	}
	if version == 0 {
		out.Into = "value:" + of.String() + "#" + field
	}
	return out, nil
}

func loadEditField(r *frame.Request, s *secret) (frame.Page, error) {
	view, err := loadField(r, s, 0)
	title, field := "Add field", "FIELD"
	if view.Field != nil {
		title, field = "Edit "+view.Field.GetName(), view.Field.GetName()
	}
	return frame.Page{
		Title: title, Data: view, Commands: []string{frame.Command("hizo secret set", s.Name, field)},
	}, err
}

// expiry returns the form's expiry date as the start of that day in UTC, or 0 if there is none.
func expiry(r *frame.Request) (int64, error) {
	if r.Get("expires") == "" {
		return 0, nil
	}
	day, err := time.Parse(time.DateOnly, r.Get("expires"))
	if err != nil || day.Unix() <= 0 {
		return 0, frame.InvalidField("expires", "Enter a date such as 2027-06-30.")
	}
	return day.Unix(), nil
}

func setField(r *frame.Request, of name.Resource) (out frame.Outcome, _ error) {
	field, err := name.Field(r.Get("field"))
	if err != nil {
		return out, frame.OnField("field", err)
	}
	expires, err := expiry(r)
	if err != nil {
		return out, err
	}
	var question *frame.Outcome
	if r.Get("add") != "" {
		existing, err := listFields(r, of, 0)
		if err != nil {
			return out, err
		}
		if field, question = confirmNewField(r, field, existing); question != nil {
			return *question, nil
		}
	}
	text, question := r.ConfirmValue(field, r.TextArea("value"))
	if question != nil {
		return *question, nil
	}
	if text == "" {
		return out, frame.InvalidField("value", "Type or paste the value.")
	}
	value := []byte(text)
	defer clear(value)
	put, err := secrets(r).Update(r.Ctx, &hizov1.UpdateRequest{
		Vault: of.Vault, Path: of.Path, Set: map[string][]byte{field: value}, ExpiresUnix: expires,
	})
	out.Message = fmt.Sprintf("Stored as version %d. The other fields are unchanged.", put.GetVersion())
	return out, err
}

// confirmNewField is like Request.ConfirmField, but also asks if the field exists.
func confirmNewField(r *frame.Request, field string, existing []*hizov1.FieldsResponse_Field) (string, *frame.Outcome) {
	var names []string
	for _, f := range existing {
		names = append(names, f.GetName())
	}
	if slices.Contains(names, field) && r.Answer("exists") == "" {
		return "", new(r.Ask("exists", "`"+field+"` already exists. Choose another name, or replace its value.",
			frame.Choice{Value: "replace", Label: "Replace the value"}))
	}
	return r.ConfirmField(field, names)
}

func loadExpiry(r *frame.Request, s *secret) (frame.Page, error) {
	view, err := requireField(r, s)
	if err != nil {
		return frame.Page{}, err
	}
	return frame.Page{Title: "Expiry of " + view.Field.GetName(), Data: view, Commands: []string{
		frame.Command("hizo secret annotate", s.Name, view.Field.GetName(), "--expires", "DATE"),
	}}, nil
}

func setExpiry(r *frame.Request, of name.Resource) (frame.Outcome, error) {
	expires, err := expiry(r)
	if err == nil {
		_, err = secrets(r).PutMetadata(r.Ctx, &hizov1.PutMetadataRequest{
			Vault: of.Vault, Path: of.Path, MustExist: true, ExpiresUnix: map[string]int64{r.Get("field"): expires},
		})
	}
	if expires == 0 {
		return frame.Outcome{Message: "The field no longer has an expiry date."}, err
	}
	return frame.Outcome{Message: "The expiry date is saved."}, err
}

func loadRemoveField(r *frame.Request, s *secret) (frame.Page, error) {
	view, err := requireField(r, s)
	if err != nil {
		return frame.Page{}, err
	}
	field := view.Field.GetName()
	view.Impact, err = loadImpact(r, s, func(ref name.Reference) bool {
		return ref.Version == 0 && (ref.Field == field || ref.Field == name.AllFields)
	})
	return frame.Page{
		Title: "Remove " + field, Data: view, Commands: []string{frame.Command("hizo secret unset", s.Name, field)},
	}, err
}

func removeField(r *frame.Request, of name.Resource) (frame.Outcome, error) {
	put, err := secrets(r).Update(r.Ctx,
		&hizov1.UpdateRequest{Vault: of.Vault, Path: of.Path, Unset: []string{r.Get("field")}})
	return frame.Outcome{Message: fmt.Sprintf("Stored as version %d, without the field.", put.GetVersion())}, err
}
