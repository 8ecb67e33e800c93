package leaks

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Report is the result of a scan. Its JSON form is the output of `hizo scan --json`.
type Report struct {
	Complete   bool      `json:"complete"`
	Values     int       `json:"values"` // number of values that were searched for
	Files      int       `json:"files"`
	Bytes      int64     `json:"bytes"`
	Findings   []Finding `json:"findings"`
	Incomplete []Gap     `json:"incomplete"` // what should have been read, but was not
	Excluded   []Gap     `json:"excluded"`   // what was left out on purpose
	Skipped    []Skipped `json:"skipped"`
}

// Place is a file, or something inside of it.
type Place struct {
	Commit string   `json:"commit,omitempty"` // or the git object, if no commit has it as a file
	Path   string   `json:"path"`
	Inside []string `json:"inside,omitempty"` // archive members and decoded layers, outermost first
}

func (p Place) String() string {
	text := strings.Join(append([]string{p.Path}, p.Inside...), "!")
	if p.Commit != "" {
		return p.Commit + ":" + text
	}
	return text
}

// Finding is one occurrence of a value.
type Finding struct {
	Place
	Line     int    `json:"line,omitempty"`
	Offset   int64  `json:"offset"`
	Encoding string `json:"encoding,omitempty"`
	Partial  bool   `json:"partial,omitempty"`
	Source
	Next string `json:"next"`
}

func (f Finding) location() string {
	text := f.Place.String()
	if f.Line > 0 {
		text += fmt.Sprintf(":%d", f.Line)
	}
	if f.Encoding != "" {
		text += " (" + f.Encoding + ")"
	}
	if f.Partial {
		text += " (partial)"
	}
	return text
}

// Gap is an input that was not read.
type Gap struct {
	Place
	Reason string `json:"reason"`
}

// Skipped is a value that was not searched for.
type Skipped struct {
	Source
	Reason string `json:"reason"`
}

// Advise sets the next step of each finding. The function rotates reports whether a rotation replaces
// a field, and whether that is known. It can be nil.
func (r *Report) Advise(rotates func(Source) (yes, known bool)) {
	for i := range r.Findings {
		r.Findings[i].Next = advice(r.Findings[i].Source, rotates)
	}
}

func advice(s Source, rotates func(Source) (yes, known bool)) string {
	rotate := fmt.Sprintf("`hizo rotation run %s --now`", s.Secret)
	replace := fmt.Sprintf("revoke it at its provider, and store a new one with `hizo secret set %s %s=-`", s.Secret, s.Field)
	switch s.State {
	case Leased:
		return "it is valid until its lease is revoked or expires: see `hizo lease list`"
	case Encrypted:
		return "revoke it at its provider, and encrypt a new one with `hizo pipeline encrypt`"
	case Current, Injected:
		if s.Secret == "" {
			return "keep the command from writing it, and revoke it if the file was shared"
		}
		if rotates != nil {
			if yes, known := rotates(s); yes {
				return "run " + rotate
			} else if known {
				return replace
			}
		}
		return "run " + rotate + " if it has a rotation; otherwise " + replace
	case Pinned:
		return fmt.Sprintf("revoke it at its provider; `hizo secret versions %s` shows whether it is current", s.Secret)
	case Deleted:
		return "it was revoked by a rotation or deleted in Hizo: check that its provider rejects it"
	case "pending":
		return fmt.Sprintf("a rotation is about to make it current: wait for that, then run %s", rotate)
	}
	return "it was replaced in Hizo: check that its provider rejects it"
}

// Table returns the findings, with one row for each value in each file.
func (r *Report) Table() cli.Table {
	type key struct {
		commit, path string
		source       Source
	}
	counts := map[key]int{}
	for _, f := range r.Findings {
		counts[key{f.Commit, f.Path, f.Source}]++
	}
	t := cli.Table{Head: []string{"LOCATION", "SECRET", "STATE"}}
	for _, f := range r.Findings {
		k := key{f.Commit, f.Path, f.Source}
		if n := counts[k]; n == 1 {
			t.Add(f.location(), f.Source.String(), f.State)
		} else if n > 1 {
			t.Add(fmt.Sprintf("%s and %d more", f.location(), n-1), f.Source.String(), f.State)
		}
		delete(counts, k)
	}
	return t
}

// maxListed limits the lines of each list in a summary.
const maxListed = 20

// Summarize prints everything but the table: what was left out, the next steps and the result.
func (r *Report) Summarize(note func(format string, args ...any)) {
	var skipped, excluded, incomplete, next []string
	for _, s := range r.Skipped {
		skipped = append(skipped, s.Source.String()+": "+s.Reason)
	}
	for _, g := range r.Excluded {
		excluded = append(excluded, g.String()+": "+g.Reason)
	}
	for _, g := range r.Incomplete {
		incomplete = append(incomplete, g.String()+": "+g.Reason)
	}
	for _, f := range r.Findings {
		next = append(next, f.Source.String()+": "+f.Next)
	}
	slices.Sort(next)
	next = slices.Compact(next)
	list := func(heading string, lines []string, most int) {
		if len(lines) > 0 {
			note("%s:", heading)
		}
		for _, line := range lines[:min(len(lines), most)] {
			note("  %s", line)
		}
		if len(lines) > most {
			note("  and %d more, which `hizo scan --json` lists", len(lines)-most)
		}
	}
	list("Values not searched for", skipped, maxListed)
	list("Excluded", excluded, maxListed)
	list("Could not read", incomplete, maxListed)
	list("Next steps (deleting the file does not undo a leak)", next, len(next))
	result := "No findings"
	if len(r.Findings) > 0 {
		result = display.Plural(len(r.Findings), "finding")
	}
	if !r.Complete {
		result = "The scan is incomplete. " + result + " in what was read"
	}
	if len(r.Excluded) > 0 {
		result += ", with " + display.Plural(len(r.Excluded), "path") + " excluded"
	}
	note("%s: searched %s (%s) for %s.", result, display.Plural(r.Files, "file"), formatBytes(r.Bytes), display.Plural(r.Values, "value"))
}

// ExitCode returns the exit code of the scan. Findings take precedence over an incomplete scan.
func (r *Report) ExitCode() int {
	switch {
	case len(r.Findings) > 0:
		return cli.ExitFindings
	case !r.Complete:
		return cli.ExitIncomplete
	}
	return 0
}
