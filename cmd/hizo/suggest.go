package main

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"
)

// suggestCommand replaces the parser's error about an unknown command, because the parser looks for similar names on one level only.
// It returns other errors as they are.
func suggestCommand(err error) error {
	p, ok := errors.AsType[*kong.ParseError](err)
	rest, unexpected := strings.CutPrefix(err.Error(), "unexpected argument ") // the parser has no type for this
	if !ok || !unexpected || p.Context == nil {
		return err
	}
	word, _, _ := strings.Cut(rest, ", did you mean ")
	level := []*kong.Node{p.Context.Model.Node}
	if n := p.Context.Selected(); n != nil {
		level[0] = n
	}
	var meant []string
	// A deeper command wins only if its name is nearer. More than two edits are no typing mistake.
	for best := 3; len(level) > 0; {
		paths := map[string][]string{} // by their last word
		var below []*kong.Node
		for _, n := range level {
			for _, c := range n.Children {
				if !c.Hidden {
					below, paths[c.Name] = append(below, c), append(paths[c.Name], c.Path())
				}
			}
		}
		if names, edits := nearest(word, slices.Sorted(maps.Keys(paths))); edits < best {
			best, meant = edits, nil
			for _, name := range names {
				meant = append(meant, paths[name]...)
			}
		}
		level = below
	}
	if meant == nil {
		return err
	}
	return fmt.Errorf("unknown command %q (%s)", word, didYouMean(meant))
}

func didYouMean(words []string) string {
	var quoted []string
	for _, w := range words[:min(len(words), 5)] {
		quoted = append(quoted, strconv.Quote(w))
	}
	return "did you mean " + strings.Join(quoted, " or ") + "?"
}

// nearest returns the known words that the fewest edits make of word, and that number. Completing a word is one edit.
func nearest(word string, known []string) (near []string, edits int) {
	word, edits = strings.ToLower(word), math.MaxInt
	for _, k := range known {
		n := levenshtein(word, k)
		if strings.HasPrefix(k, word) {
			n = min(n, 1)
		}
		if n < edits {
			near, edits = nil, n
		}
		if n == edits {
			near = append(near, k)
		}
	}
	return near, edits
}

// levenshtein counts the bytes to insert, delete or replace in a to get b.
func levenshtein(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0]++
		for j := range len(b) {
			if a[i] != b[j] {
				diagonal++
			}
			diagonal, row[j+1] = row[j+1], min(diagonal, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
