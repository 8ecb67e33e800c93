package name_test

import (
	"encoding/json"
	"errors"
	"net/url"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/hizo/hizo/api/name"
)

// fill substitutes the value for each <> in the text, as a composition would.
func fill(text, value string) (string, error) {
	c, err := name.ParseComposition(strings.NewReplacer("<", "{hizo://ml/db#f", ">", "}").Replace(text))
	if err != nil {
		return "", err
	}
	out, err := c.Fill(slices.Repeat([][]byte{[]byte(value)}, len(c.Parts)))
	return string(out), err
}

func TestValuesAreQuotedForTheirContext(t *testing.T) {
	for text, want := range map[string]string{
		`postgres://<>:<>@db/iris`:     `postgres://a%3A%27%20%40%22:a%3A%27%20%40%22@db/iris`,
		`redis://u@<>/0`:               `redis://u@a:%27%20%40%22/0`,
		`jdbc:x://db/iris?key=<>`:      `jdbc:x://db/iris?key=a%3A%27%20%40%22`,
		`{"a\"": "<>", "b": <>}`:       `{"a\"": "a:' @\"", "b": "a:' @\""}`,
		`{"a":"s3://b","c":"<>"}`:      `{"a":"s3://b","c":"a:' @\""}`,
		`user=<> password='<>'`:        `user='a:\' @"' password='a:\' @"'`,
		`user=app_<>`:                  `user=app_a:\'\ @"`,
		`Bearer <>`:                    `Bearer a:' @"`,
		`x://<|raw> <|pgpass><|shell>`: `x://a:' @" a\:' @"'a:'\'' @"'`,
	} {
		if got, err := fill(text, `a:' @"`); got != want {
			t.Errorf("%s: %s (%v), want %s", text, got, err, want)
		}
	}
	if _, err := fill("*:<|pgpass>", "hunter2\n*"); err == nil || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("a line break in a .pgpass file: %v", err)
	}
}

func TestUnresolvedReferencesAreRejected(t *testing.T) {
	for _, text := range []string{
		"hizo://ml/db#f", "<", "$<>", "<|base32>", "{hizo://ml/db}", "<> hizo-lease://ml/r#username", "<@4294967296>",
		strings.Repeat("<>", 65), "<>{hizo:/ml/db#f}", "<>{HIZO://ml/db#f}", "<>{hizo_lease://ml/r#username}",
	} {
		if _, err := fill("hunter2 "+text, "v"); !errors.Is(err, name.ErrNotCanonical) ||
			strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// FuzzComposition checks that URL and JSON parsers read back any value unchanged, and that the
// value cannot alter the surrounding text.
func FuzzComposition(f *testing.F) {
	f.Add("p@ss/w:rd#?%41+ \\\"\n\x00é")
	f.Add("\xff{hizo://a/b#c|url}")
	f.Fuzz(func(t *testing.T, value string) {
		if c, err := name.ParseComposition(value); err == nil && len(c.Parts) != len(name.References(value)) {
			t.Errorf("%d parts, and the references %q", len(c.Parts), name.References(value))
		}
		text, _ := fill("postgres://u:<>@db/iris?k=<>", value)
		u, err := url.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		if password, _ := u.User.Password(); password != value || u.Host != "db" || u.Query().Get("k") != value {
			t.Errorf("%q became %s", value, text)
		}
		text, err = fill(`["<>", <>]`, value)
		var list []string
		if (err == nil) != utf8.ValidString(value) ||
			err == nil && (json.Unmarshal([]byte(text), &list) != nil || !slices.Equal(list, []string{value, value})) {
			t.Errorf("%q became %s: %v", value, text, err)
		}
	})
}
