package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/api/name"
)

// suggestCommand improves the parser's "unknown command" error by suggesting similar commands,
// including nested subcommands. It returns other errors unchanged.
func suggestCommand(err error) error {
	p, ok := errors.AsType[*kong.ParseError](err)
	rest, unexpected := strings.CutPrefix(err.Error(), "unexpected argument ") // kong has no error type for this case
	if !ok || !unexpected || p.Context == nil {
		return err
	}
	word, _, _ := strings.Cut(rest, ", did you mean ")
	level := []*kong.Node{p.Context.Model.Node}
	if n := p.Context.Selected(); n != nil {
		level[0] = n
	}
	var meant []string
	// Search the command tree level by level for the name closest to the unknown word, with an edit
	// distance of at most 2. A more deeply nested command wins only if it is a closer match.
	for best := 3; len(level) > 0; {
		paths := map[string][]string{} // command paths, keyed by their last word
		var below []*kong.Node
		for _, n := range level {
			for _, c := range n.Children {
				if !c.Hidden {
					below, paths[c.Name] = append(below, c), append(paths[c.Name], c.Path())
				}
			}
		}
		if names, edits := name.Nearest(word, slices.Sorted(maps.Keys(paths))); edits < best {
			best, meant = edits, nil
			for _, near := range names {
				meant = append(meant, paths[near]...)
			}
		}
		level = below
	}
	if meant == nil {
		return err
	}
	return &unknownCommandError{text: fmt.Sprintf("unknown command %q (%s)", word, name.DidYouMean(meant)), cause: err}
}

// unknownCommandError wraps a parse error and replaces its message.
type unknownCommandError struct {
	text  string
	cause error
}

func (e *unknownCommandError) Error() string { return e.text }
func (e *unknownCommandError) Unwrap() error { return e.cause }
