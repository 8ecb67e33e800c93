// Package scan searches files for known secret values, in all their spellings and inside archives,
// compressed streams and Parquet pages. It reports what it cannot decode. See
// docs/reference/scan-formats.md.
package scan

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
)

// Limits for one file.
const (
	// The decoded bytes of all layers are limited to baseBudget plus maxRatio times the file's size.
	baseBudget = 256 << 20
	maxRatio   = 200
	// attemptCost is charged for each attempt to decode, so that attempts without output end too.
	attemptCost = 2 << 10
	maxDepth    = 8
	maxWindow   = 64 << 20  // of a zstd frame
	maxHeld     = 256 << 20 // for Parquet files and pages that cannot be streamed
	// maxReports limits the whole matches of each value, its partial matches, and the Unread entries.
	maxReports = 100
)

// reasonError is the Reason of an Unread. Errors of decoders are never shown, because they may quote
// their input.
type reasonError string

func (e reasonError) Error() string { return string(e) }

const (
	errUnsupported reasonError = "not supported"
	errEncrypted   reasonError = "encrypted"
	errDamaged     reasonError = "damaged"
	errLimit       reasonError = "limit reached"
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
	matcher    matcher
	magics     []magic
	pairs      pairSet
	baseBudget int64
}

// New prepares a search. skipped maps the index of each value that is not searched to the reason.
func New(values []Value) (s *Scanner, skipped map[int]string) {
	s, skipped = &Scanner{magics: magics(), baseBudget: baseBudget}, map[int]string{}
	for _, m := range s.magics {
		s.pairs.add(m.prefix)
	}
	var patterns []pattern
	for i, v := range values {
		if reason := skipReason(v); reason != "" {
			skipped[i] = reason
			continue
		}
		patterns = append(patterns, patternsOf(i, v.Bytes)...)
	}
	s.matcher = newMatcher(patterns)
	return s, skipped
}

// Redact replaces every spelling of every searched value in a text, such as a path, with "***".
// A match can be a fragment of a value, so all of each path component that it touches is hidden.
func (s *Scanner) Redact(text string) string {
	hidden := make([]bool, len(text))
	s.matcher.find([]byte(text), 0, func(p *pattern, start int) {
		for i := range p.bytes {
			hidden[start+i] = true
		}
	})
	for i := 1; i < len(text); i++ {
		hidden[i] = hidden[i] || hidden[i-1] && text[i] != '/'
	}
	for i := len(text) - 2; i >= 0; i-- {
		hidden[i] = hidden[i] || hidden[i+1] && text[i] != '/'
	}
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

// Scan searches one file and everything that can be decoded from it. progress may be nil; it gets
// the number of bytes of the file that were read since its last call. An error means that the file
// could not be read or that ctx is done; damaged content is part of the result. The name only
// identifies formats that have no signature.
func (s *Scanner) Scan(ctx context.Context, name string, r io.ReaderAt, size int64, progress func(int64)) (Result, error) {
	j := &job{Scanner: s, ctx: ctx, progress: progress, budget: s.baseBudget + maxRatio*size, counts: map[kind]int{}}
	file := io.NewSectionReader(r, 0, size)
	l := j.newLayer(nil, file, file)
	l.name = name
	if err := l.search(); err != nil {
		return Result{}, err
	}
	if err := ctx.Err(); err != nil {
		return Result{}, err
	}
	if l.offset() < size {
		return Result{}, io.ErrUnexpectedEOF
	}
	return j.result, nil
}

// kind separates whole and partial matches of a value.
type kind struct {
	value   int
	partial bool
}

// job is the state of one call of Scan.
type job struct {
	*Scanner
	ctx      context.Context
	progress func(int64)
	budget   int64 // bytes that may still be decoded
	held     int64 // bytes that hold has reserved
	counts   map[kind]int
	result   Result
}

// spend charges the budget, and returns an error if decoding must stop.
func (j *job) spend(n int64) error {
	if j.budget -= n; j.budget < 0 {
		return errLimit
	}
	return j.ctx.Err()
}

// hold reserves n bytes of memory. The caller subtracts them from j.held when it is done.
func (j *job) hold(n int64) error {
	if n > maxHeld-j.held {
		return errLimit
	}
	j.held += n
	return nil
}

// unread records that data could not be decoded because of err.
func (j *job) unread(inside []string, format string, err error) {
	reason := errDamaged
	errors.As(err, &reason)
	u := Unread{Inside: inside, Format: format, Reason: string(reason)}
	if len(j.result.Unread) < maxReports && !slices.ContainsFunc(j.result.Unread, func(o Unread) bool {
		return o.Format == u.Format && o.Reason == u.Reason && slices.Equal(o.Inside, u.Inside)
	}) {
		j.result.Unread = append(j.result.Unread, u)
	}
}
