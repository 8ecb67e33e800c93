// Package report collects the facts for the audit report of the CLI and the web UI, and formats them
// as HTML, JSON and CSV.
package report

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/display"
)

// Report describes one vault in one period. Every format shows the same rows.
type Report struct {
	Vault    string     `json:"vault"`
	Cluster  string     `json:"cluster"`
	Since    time.Time  `json:"since"`
	Until    time.Time  `json:"until"` // exclusive
	Created  time.Time  `json:"created"`
	By       string     `json:"by"`
	Sections []*Section `json:"sections"`
	Invalid  error      `json:"-"` // set if the audit log failed verification
}

// Status says how much of a section's data was read. It does not judge the data.
type Status string

// The values of Status.
const (
	Complete    Status = "complete"
	Incomplete  Status = "incomplete"
	Unavailable Status = "unavailable"
)

// Section is one table of a report.
type Section struct {
	ID      string   `json:"id"`
	Title   string   `json:"title"`
	About   string   `json:"about"` // what the rows mean, and what they leave out
	Status  Status   `json:"status"`
	Gaps    []string `json:"gaps"` // why the status is not Complete
	Summary string   `json:"summary"`
	Columns []string `json:"columns"`
	Rows    []Row    `json:"rows"`
	chart   chart
}

// Row maps column names to strings and integers.
type Row map[string]any

// exception is the column that describes what needs attention. Rows that have it come first.
const exception = "exception"

// chart is a horizontal bar chart.
type chart struct {
	title string
	bars  []bar
}

type bar struct {
	label string
	value int
}

// add appends a row with one value for each column. Empty strings are omitted.
func (s *Section) add(values ...any) {
	row := Row{}
	for i, v := range values {
		if v != "" {
			row[s.Columns[i]] = v
		}
	}
	s.Rows = append(s.Rows, row)
}

// gap records that part of the section's data is missing.
func (s *Section) gap(format string, args ...any) {
	s.Status, s.Gaps = Incomplete, append(s.Gaps, fmt.Sprintf(format, args...))
}

// fail records that the section's data could not be read.
func (s *Section) fail(err error) {
	s.Status, s.Gaps, s.Summary = Unavailable, []string{messageOf(err)}, "Could not be read."
	s.Rows, s.chart = []Row{}, chart{}
}

// messageOf returns the text of an error, without the prefix of a gRPC status.
func messageOf(err error) string { return status.Convert(err).Message() }

// Exceptions returns the number of rows that need attention.
func (s *Section) Exceptions() (n int) {
	for _, row := range s.Rows {
		if row[exception] != nil {
			n++
		}
	}
	return n
}

// text returns a cell with its control and invisible characters escaped.
func (r Row) text(column string) string {
	if r[column] == nil {
		return ""
	}
	return display.Printable(fmt.Sprint(r[column]))
}

// Formats maps each file extension to the method that returns the report in that format.
var Formats = map[string]func(*Report) ([]byte, error){
	".html": (*Report).HTML, ".json": (*Report).JSON, ".csv": (*Report).CSV,
}

// JSON returns the report as indented JSON.
func (r *Report) JSON() ([]byte, error) {
	b, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	err = json.Indent(&out, append(display.EscapeJSON(b), '\n'), "", "  ")
	return out.Bytes(), err
}

// CSV returns the report as one table (RFC 4180) with the columns of all sections. The first row
// describes the report, and the first row of each section describes that section. Every row has its
// section's status, so that filtering cannot hide a gap.
func (r *Report) CSV() ([]byte, error) {
	columns := []string{"section", "status", exception}
	rows := []Row{{"section": "report", "note": fmt.Sprintf("Vault %s of cluster %s, %s. Created %s by %s.",
		r.Vault, r.Cluster, r.period(), formatTime(r.Created), r.By)}}
	for _, s := range r.Sections {
		note := strings.Join(slices.Concat(s.Gaps, []string{s.Summary, s.About}), " ")
		rows = append(rows, Row{"section": s.ID, "status": s.Status, "note": note})
		for _, c := range s.Columns {
			if !slices.Contains(columns, c) {
				columns = append(columns, c)
			}
		}
		for _, row := range s.Rows {
			row = maps.Clone(row)
			row["section"], row["status"] = s.ID, s.Status
			rows = append(rows, row)
		}
	}
	columns = append(columns, "note")
	records := [][]string{columns}
	for _, row := range rows {
		record := make([]string, len(columns))
		for i, c := range columns {
			record[i] = EscapeFormula(row.text(c))
		}
		records = append(records, record)
	}
	var b bytes.Buffer
	err := csv.NewWriter(&b).WriteAll(records)
	return b.Bytes(), err
}

// EscapeFormula puts an apostrophe before text that a spreadsheet would evaluate (CWE-1236). It
// also does so after a semicolon, which separates cells in many locales.
func EscapeFormula(cell string) string {
	parts := strings.Split(cell, ";")
	for i, part := range parts {
		if strings.IndexAny(strings.TrimLeft(part, ` "`), "=+-@＝＋－＠") == 0 {
			parts[i] = "'" + part
		}
	}
	return strings.Join(parts, ";")
}

func (r *Report) period() string { return formatTime(r.Since) + " to " + formatTime(r.Until) }

func formatTime(t time.Time) string { return formatUnix(t.Unix()) }

// formatUnix formats a Unix time in UTC. It returns "-" for 0.
func formatUnix(unix int64) string {
	if unix == 0 {
		return "-"
	}
	return time.Unix(unix, 0).UTC().Format("2006-01-02 15:04:05Z")
}

// formatDate returns the day of a Unix time in UTC, or "" for 0.
func formatDate(unix int64) string {
	if unix == 0 {
		return ""
	}
	return time.Unix(unix, 0).UTC().Format(time.DateOnly)
}

func formatMilli(ms int64) string { return formatUnix(ms / 1000) }

// count returns a number with a noun, such as "1 secret" or "2 secrets".

// ExceptionsText returns the number of exceptions for a summary. It never returns 0 for a section
// with missing data, and returns "-" for a section that only lists facts.
func (s *Section) ExceptionsText() string {
	switch n := s.Exceptions(); {
	case !slices.Contains(s.Columns, exception):
		return "-"
	case s.Status == Complete:
		return fmt.Sprint(n)
	case n > 0:
		return fmt.Sprint("at least ", n)
	}
	return "unknown"
}
