package name

import (
	"slices"
	"strings"
	"unicode"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

const (
	// minCredential is the length of the shortest run of letters and digits that is taken for random.
	minCredential = 20
	// minElided is the length of the shortest part of a credential that is elided.
	minElided = 8
)

var longWords = lazyregexp.New(`[A-Za-z0-9]{8,}`) // at least minElided

func looksRandom(word string) bool {
	return len(word) >= minCredential && strings.ContainsFunc(word, unicode.IsDigit) &&
		strings.ContainsFunc(word, unicode.IsLetter)
}

// ElideCredentials shortens the quotations in a message of those inputs that look like a generated
// credential, because people paste one where a name is expected, and errors end up in logs. Paths,
// URLs and references are not shortened. Nor is a password that looks like a name. It takes linear
// time.
func ElideCredentials(message string, inputs []string) string {
	// Work on the starts of words, because a message may quote only a part of an input.
	starts := map[string]bool{}
	for _, input := range inputs {
		if first, _, isPath := strings.Cut(input, "/"); isPath && strings.ToLower(first) == first {
			continue
		}
		words := strings.FieldsFunc(input, func(r rune) bool {
			return r > unicode.MaxASCII || !unicode.IsLetter(r) && !unicode.IsDigit(r)
		})
		if !slices.ContainsFunc(words, looksRandom) {
			continue
		}
		prose := strings.ContainsAny(input, " \n") // such as a policy, whose other words are harmless
		for _, word := range words {
			if len(word) >= minElided && (!prose || looksRandom(word)) {
				starts[word[:minElided]] = true
			}
		}
	}
	if len(starts) == 0 {
		return message
	}
	return longWords().ReplaceAllStringFunc(message, func(word string) string {
		if starts[word[:minElided]] {
			return word[:3] + "…"
		}
		return word
	})
}
