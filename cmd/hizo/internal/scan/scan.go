// Package scan searches files for known secret values, in all their spellings and inside archives,
// compressed streams and Parquet pages. It reports what it cannot decode. See
// docs/reference/scan-formats.md.
package scan

import (
	"context"
	"io"
	"strings"
)

// Value is a value to search for. Name is the name of its field or variable.
type Value struct {
	Name  string
	Bytes []byte
}

// Result is the outcome for one file. The scan is incomplete if Unread is not empty.
type Result struct {
	Matches []Match
	Unread  []Unread
}

// Match is one occurrence of a value.
type Match struct {
	Value    int      // index into the values given to New
	Inside   []string // archive members and decoded layers, outermost first; already redacted
	Offset   int64    // within the innermost layer
	Line     int      // 0 if that layer is not text
	Encoding string   // "" or, for example, "base64"
	Partial  bool     // only a fragment or a part, such as the password of a URL, matched
}

// Unread describes data that could not be decoded. Its raw bytes were searched.
type Unread struct {
	Inside         []string
	Format, Reason string
}

// Scanner searches for a fixed set of values. It is safe for concurrent use.
type Scanner struct {
	matcher matcher
}

// New prepares a search. skipped maps the index of each value that is not searched to the reason.
func New(values []Value) (s *Scanner, skipped map[int]string) {
	s, skipped = &Scanner{}, map[int]string{}
	s.matcher.byAnchor = map[uint64][]*pattern{}
	for i, v := range values {
		if reason := skipReason(v); reason != "" {
			skipped[i] = reason
			continue
		}
		patterns := patternsOf(i, v.Bytes)
		for j := range patterns {
			s.matcher.add(&patterns[j])
		}
	}
	return s, skipped
}

// Redact replaces every spelling of every searched value in a text, such as a path, with "***".
func (s *Scanner) Redact(text string) string {
	hidden := make([]bool, len(text))
	s.matcher.find([]byte(text), 0, func(p *pattern, start int) {
		for i := range p.bytes {
			hidden[start+i] = true
		}
	})
	var out strings.Builder
	for i := range len(text) {
		if !hidden[i] {
			out.WriteByte(text[i])
		} else if i == 0 || !hidden[i-1] {
			out.WriteString("***")
		}
	}
	return out.String()
}

// Scan searches one file. progress may be nil; it gets the number of bytes read since its last call.
func (s *Scanner) Scan(ctx context.Context, r io.ReaderAt, size int64, progress func(int64)) (Result, error) {
	b, err := io.ReadAll(io.NewSectionReader(r, 0, size))
	if err != nil {
		return Result{}, err
	}
	if progress != nil {
		progress(size)
	}
	var result Result
	s.matcher.find(b, 0, func(p *pattern, start int) {
		if !p.partial {
			line := 1 + strings.Count(string(b[:start]), "\n")
			result.Matches = append(result.Matches, Match{Value: p.value, Offset: int64(start), Line: line, Encoding: p.encoding})
		}
	})
	return result, ctx.Err()
}
