package name

import (
	"math"
	"strconv"
	"strings"
)

// DidYouMean formats up to five words as a suggestion: did you mean "a" or "b"?
func DidYouMean(words []string) string {
	var quoted []string
	for _, w := range words[:min(len(words), 5)] {
		quoted = append(quoted, strconv.Quote(w))
	}
	return "did you mean " + strings.Join(quoted, " or ") + "?"
}

// Nearest returns the known words that are closest to the input, and their edit distance from it. A
// known word that starts with the input has a distance of at most 1.
func Nearest(word string, known []string) (near []string, edits int) {
	word, edits = strings.ToLower(word), math.MaxInt
	for _, k := range known {
		lower := strings.ToLower(k)
		n := levenshtein(word, lower)
		if strings.HasPrefix(lower, word) {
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

// levenshtein returns the edit distance between a and b, in bytes.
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
