package varfile

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

var (
	// ciphertext requires some digits, so that it skips prose such as "hizo:v1:…".
	ciphertext = lazyregexp.New(encryptedvar.Prefix + `[\w-]{16,}`)
	word       = lazyregexp.New(`\w[\w-]*`)
)

// nearby is how many bytes before and after a ciphertext are searched for its variable's name.
const nearby = 256

// VariableOf returns the variable that a key of a configuration file stands for: the key in upper
// case, with '_' for '-' and '.'. The result can be an invalid name.
func VariableOf(key string) string {
	return strings.ToUpper(strings.NewReplacer("-", "_", ".", "_").Replace(key))
}

// spellings returns the valid names that the keys can stand for, the most likely first.
func spellings(keys ...string) (names []string) {
	for _, key := range keys {
		for _, n := range []string{VariableOf(key), key} {
			if _, err := name.Variable(n); err == nil && !slices.Contains(names, n) {
				names = append(names, n)
			}
		}
	}
	return names
}

// rest adds the encrypted variables that no format's parser has found: those in plain text, in
// comments and inside of longer strings. The possible names are the three words before the
// ciphertext and the two after it.
func (f *finder) rest() error {
	// Hide the ciphertexts, so that their digits are not taken for words.
	blank := ciphertext().ReplaceAllStringFunc(f.text, func(s string) string { return strings.Repeat(" ", len(s)) })
	for _, m := range ciphertext().FindAllStringIndex(f.text, -1) {
		if slices.ContainsFunc(f.found, func(v Value) bool { return v.start == m[0] }) {
			continue
		}
		line := f.lineAt(m[0])
		encrypted, err := encryptedvar.Parse(f.text[m[0]:m[1]])
		if err != nil {
			return &Error{Line: line, Reason: err.Error()}
		}
		before := word().FindAllString(blank[max(0, m[0]-nearby):m[0]], -1)
		slices.Reverse(before)
		after := word().FindAllString(blank[m[1]:min(len(blank), m[1]+nearby)], 2)
		words := append(before[:min(3, len(before))], after...)
		// Try the words in upper case first, because each wrong name is a failure in the audit log.
		upper := slices.DeleteFunc(slices.Clone(words), func(w string) bool { return w != strings.ToUpper(w) })
		names := spellings(slices.Concat(words[:min(1, len(words))], upper, words)...)
		if len(words) > 0 && slices.Contains([]string{"value", "str", "default"}, words[0]) {
			names = spellings(append(upper, words...)...)
		}
		if len(names) == 0 {
			return &Error{Line: line, Reason: "the encrypted variable has no name: write its variable's name before it"}
		}
		f.found = append(f.found, Value{Names: names, Encrypted: encrypted, Line: line, start: m[0]})
	}
	return nil
}
