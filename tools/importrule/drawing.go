package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// drawingFile holds the drawing of the packages, in its first block of text.
const drawingFile = "docs/architecture.md"

// drawing is the place of each package in the drawing, counted from the top left. A package may import only packages that
// stand below it, or to its right in the same line.
type drawing map[string]int

// drawn says whether the drawing shows the packages of a folder: those of the product, without kits for tests.
func drawn(folder string) bool {
	top, _, _ := strings.Cut(folder, "/")
	return slices.Contains([]string{"cmd", "api", "cluster", "fsm", "crypto", "transport"}, top) &&
		!strings.HasSuffix(folder, "test") && folder != "crypto/internal/golden" && folder != testenv
}

// readDrawing reads the drawing below root. A package that stands in it twice is an error.
func readDrawing(root string) (drawing, error) {
	page, err := os.ReadFile(filepath.Join(root, drawingFile))
	if err != nil {
		return nil, err
	}
	_, after, _ := strings.Cut(string(page), "```text\n")
	text, _, ended := strings.Cut(after, "```")
	if !ended {
		return nil, fmt.Errorf("%s has no drawing", drawingFile)
	}
	d := drawing{}
	for _, word := range strings.Fields(text) {
		if !drawn(word) {
			continue
		}
		if _, twice := d[word]; twice {
			return nil, fmt.Errorf("%s draws %s twice", drawingFile, word)
		}
		d[word] = len(d)
	}
	return d, nil
}

// breach says why the drawing does not allow an import, "" if it does.
func (d drawing) breach(folder, target string) string {
	from, known := d[folder]
	if to, there := d[target]; known && there && to < from {
		return drawingFile + " draws " + target + " above " + folder + ": imports go down"
	}
	return ""
}

// differences lists what the drawing lacks of packages, and what it has too much.
func (d drawing) differences(packages map[string]bool) (lines []string) {
	for _, p := range slices.Sorted(maps.Keys(packages)) {
		if _, there := d[p]; !there && drawn(p) {
			lines = append(lines, drawingFile+" does not draw "+p)
		}
	}
	for _, p := range slices.Sorted(maps.Keys(d)) {
		if !packages[p] {
			lines = append(lines, drawingFile+" draws "+p+", which does not exist")
		}
	}
	return lines
}
