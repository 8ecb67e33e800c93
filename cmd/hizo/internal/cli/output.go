package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/goccy/go-yaml"
	"golang.org/x/term"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/display"
)

// Table is a command's result in human-readable form. If Head is nil, each row is a name-value
// pair.
type Table struct {
	Head []string
	Rows [][]string
}

// Add appends a row.
func (t *Table) Add(cells ...string) { t.Rows = append(t.Rows, cells) }

// Pair returns a table with a single name-value row.
func Pair(name, value string) Table { return Table{Rows: [][]string{{name, value}}} }

// Show prints a result in the format that --format selects. The table format prints t. The JSON and
// YAML formats print m, with the field names of the .proto file.
func (s *Session) Show(m proto.Message, t Table) error {
	if s.Flags.Format == "table" {
		return s.ShowTable(t)
	}
	b, err := MessageJSON(m)
	if err != nil {
		return err
	}
	return s.ShowJSON(b)
}

// ShowResult returns err if it is not nil, and otherwise calls Show. Callers can build the table
// before checking err, because protobuf getters work on nil messages.
func (s *Session) ShowResult(m proto.Message, err error, t Table) error {
	if err != nil {
		return err
	}
	return s.Show(m, t)
}

// ShowNote prints a confirmation message if --format is table. For JSON and YAML, it prints the
// response m instead.
func (s *Session) ShowNote(m proto.Message, format string, args ...any) error {
	if s.Flags.Format != "table" {
		return s.Show(m, Table{})
	}
	s.Note(format, args...)
	return nil
}

// ShowValue is Show for a result that is not a protobuf message. v is encoded by encoding/json.
func (s *Session) ShowValue(v any, t Table) error {
	if s.Flags.Format == "table" {
		return s.ShowTable(t)
	}
	b, err := MarshalJSON(v)
	if err != nil {
		return err
	}
	return s.ShowJSON(b)
}

// ShowText prints bare text, such as a token, if --format is table. For JSON and YAML, it prints
// the response m instead.
func (s *Session) ShowText(m proto.Message, text string) error {
	if s.Flags.Format != "table" {
		return s.Show(m, Table{})
	}
	_, err := fmt.Fprintln(s.Stdout, text)
	return err
}

// ShowSecretText prints a one-time secret, or writes it to a new private file if path is set.
func (s *Session) ShowSecretText(m proto.Message, text, path string) error {
	if path == "" {
		return s.ShowText(m, text)
	}
	return s.ShowFile(path, WriteNew(path, []byte(text+"\n"), 0o600))
}

// ShowFile reports that a command wrote its result to a file. It prints {"file": path} for JSON and
// YAML, and nothing for the table format. If err is not nil, ShowFile returns err instead.
func (s *Session) ShowFile(path string, err error) error {
	if err != nil || s.Flags.Format == "table" {
		return err
	}
	return s.ShowValue(map[string]string{"file": path}, Table{})
}

// ShowDocument prints text unchanged if --format is table. For JSON and YAML, it prints the object
// {key: text}.
func (s *Session) ShowDocument(key, text string) error {
	if s.Flags.Format != "table" {
		return s.ShowValue(map[string]string{key: text}, Table{})
	}
	_, err := io.WriteString(s.Stdout, text)
	return err
}

// ShowJSON prints compact JSON as indented JSON or as YAML, depending on --format.
func (s *Session) ShowJSON(compact []byte) error {
	b, err := Encode(s.Flags.Format, compact)
	if err != nil {
		return err
	}
	_, err = s.Stdout.Write(b)
	return err
}

// Encode converts compact JSON to indented JSON or to YAML, preserving the order of the fields.
func Encode(format string, compact []byte) ([]byte, error) {
	compact = display.EscapeJSON(compact)
	if format == "yaml" {
		b, err := yaml.JSONToYAML(compact)
		if err == nil && sameAsJSON(b, compact) {
			return b, nil
		}
		// The YAML encoder cannot represent some strings, such as those with control characters.
		// Fall back to JSON, which is valid YAML.
	}
	var b bytes.Buffer
	if err := json.Indent(&b, compact, "", "  "); err != nil {
		return nil, err
	}
	b.WriteByte('\n')
	return b.Bytes(), nil
}

// sameAsJSON reports whether the YAML text is printable and holds the same values as the JSON.
func sameAsJSON(text, compact []byte) bool {
	if bytes.ContainsFunc(text, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
		return false
	}
	back, err := yaml.YAMLToJSON(text)
	if err != nil {
		return false
	}
	var got, want any
	return json.Unmarshal(back, &got) == nil && json.Unmarshal(compact, &want) == nil && reflect.DeepEqual(got, want)
}

// MessageJSON encodes a message as compact JSON. It removes the random spaces that protojson
// deliberately adds.
func MessageJSON(m proto.Message) ([]byte, error) {
	b, err := protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true}.Marshal(m)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	err = json.Compact(&out, b)
	return out.Bytes(), err
}

// MarshalJSON encodes v as compact JSON without HTML escapes.
func MarshalJSON(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return bytes.TrimSpace(b.Bytes()), err
}

// Stream prints results as they arrive: as table rows, as one JSON object per line, or as YAML
// documents.
type Stream struct {
	Session *Session
	// Format is the printf format of one row. It must have fixed column widths, because rows are
	// printed before later rows are known.
	Format string
	Head   []string
	begun  bool
}

// Print prints one result. If --format is table, it prints the given rows. Otherwise it prints the
// compact JSON that the `encoded` callback returns, in the selected format.
func (p *Stream) Print(encoded func() ([]byte, error), rows ...[]string) error {
	if p.Session.Flags.Format == "table" {
		if !p.begun {
			p.begun = true
			rows = append([][]string{p.Head}, rows...)
		}
		for _, row := range rows {
			cells := make([]any, len(row))
			for i, cell := range row {
				cells[i] = display.Printable(cell)
			}
			if _, err := fmt.Fprintln(p.Session.Stdout,
				strings.TrimRight(fmt.Sprintf(p.Format, cells...), " ")); err != nil {
				return err
			}
		}
		return nil
	}
	b, err := encoded()
	if err != nil {
		return err
	}
	if p.Session.Flags.Format == "yaml" {
		if b, err = Encode("yaml", b); err != nil {
			return err
		}
		_, err = fmt.Fprintf(p.Session.Stdout, "---\n%s", b)
		return err
	}
	_, err = fmt.Fprintf(p.Session.Stdout, "%s\n", display.EscapeJSON(b))
	return err
}

// ShowTable prints t regardless of --format.
func (s *Session) ShowTable(t Table) error {
	var b strings.Builder
	t.Write(&b)
	text := b.String()
	if t.Head != nil {
		head, rows, _ := strings.Cut(text, "\n")
		text = StyleOf(s.Stdout).Bold(head) + "\n" + rows
	}
	_, err := io.WriteString(s.Stdout, text)
	return err
}

// Write writes the table with aligned columns. Widths are counted in characters, not in bytes.
func (t Table) Write(b *strings.Builder) {
	var widths []int
	lines := t.Rows
	if t.Head != nil {
		lines = append([][]string{t.Head}, t.Rows...)
	}
	for _, row := range lines {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			widths[i] = max(widths[i], utf8.RuneCountInString(display.Printable(cell)))
		}
	}
	for _, row := range lines {
		var line strings.Builder
		for i, cell := range row {
			cell = display.Printable(cell)
			line.WriteString(cell)
			if i < len(row)-1 {
				line.WriteString(strings.Repeat(" ", widths[i]-utf8.RuneCountInString(cell)+2))
			}
		}
		b.WriteString(strings.TrimRight(line.String(), " "))
		b.WriteByte('\n')
	}
}

// YesNo returns "yes" or "no".
func YesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// FormatVersion formats a version number. It returns "-" for 0.
func FormatVersion(n uint32) string {
	if n == 0 {
		return "-"
	}
	return fmt.Sprint(n)
}

// OrDash returns s, or "-" if s is empty.
func OrDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// ToTerminal reports whether standard output is a terminal.
func (s *Session) ToTerminal() bool { return term.IsTerminal(int(s.Stdout.Fd())) }

// AddOptions adds a row for each configuration option, sorted by name. Only the first line of each
// value is shown.
func (t *Table) AddOptions(options map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(options)) {
		t.Add("option "+key, FirstLine(options[key]))
	}
}

// FirstLine shortens a value of several lines, such as a certificate, to its first line and its size.
func FirstLine(value string) string {
	if line, _, more := strings.Cut(value, "\n"); more {
		return fmt.Sprintf("%s … (%d bytes)", line, len(value))
	}
	return value
}

// WithVersion formats a secret as VAULT/PATH@3, or without the suffix for version 0.
func WithVersion(secret string, version uint32) string {
	if version == 0 {
		return secret
	}
	return fmt.Sprintf("%s@%d", secret, version)
}
