package varfile_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/varfile"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

// encrypt returns a distinct encrypted variable for each name.
func encrypt(t testing.TB, names ...string) map[string]string {
	t.Helper()
	key, err := hybrid.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]string{}
	for _, n := range names {
		s, err := encryptedvar.New(key.Public(), encryptedvar.Target{Vault: "ml", Pipeline: "train", Variable: n},
			time.Now().Add(time.Hour).Unix(), secret.New([]byte(n)))
		if err != nil {
			t.Fatal(err)
		}
		out[n] = s.Text()
	}
	return out
}

// fill replaces the placeholders <A>, <B> and <C> in text with encrypted variables.
func fill(text string, variables map[string]string) string {
	for n, s := range variables {
		text = strings.ReplaceAll(text, "<"+n+">", s)
	}
	return text
}

// Replace changes only the encrypted variables, and preserves all other bytes of the file.
func TestReplaceKeepsEverythingElse(t *testing.T) {
	old, fresh := encrypt(t, "A", "B", "C"), encrypt(t, "A", "B", "C")
	for what, c := range map[string]struct {
		format varfile.Format
		text   string
		found  string // expected variable names with their line numbers
	}{
		"dotenv": {varfile.Dotenv, `# the database
A=<A>   # encrypted for ml/train
PLAIN=value
export B="<B>"

  C = '<C>'
# a comment keeps what it says: A=<A!>
`, "A@2 B@4 C@6"},
		"dotenv with CRLF and without an end": {varfile.Dotenv, "A=<A>\r\n# x\r\nB=<B>", "A@1 B@3"},
		"yaml": {varfile.YAML, `# pipeline
env:            # variables
    A: <A>      # encrypted
    PLAIN: "x"
    B: "<B>"    # quoted
list: [1,   2]
other: {C: '<C>', d: e}
`, "A@3 B@5 C@7"},
		"dotenv with a name twice, and expansions": {varfile.Dotenv, "A=<A>\nB=${A}${X:?}\nA=<A>", "A@1 A@3"},
		"yaml after an empty document":             {varfile.YAML, "---\n# nothing\n---\nA: <A>\n", "A@4"},
		"yaml of Kubernetes, in two documents": {varfile.YAML, `spec:
  containers:
  - env:
    - name: A
      value: <A>
    - value: <B>
      name: B
---
- name: C
  value: >-
    <C>
`, "A@5 B@6 C@11"},
		"yaml of Compose": {varfile.YAML, `environment:
  - A=<A>
  - "B=<B>"
x-anchor: &a
  C: &c <C>
y: *a
`, "A@2 B@3 C@5"},
		"json": {varfile.JSON, `{
	"z": [1, 2.50, null],  "A" : "<A>",
	"env": [ {"name":"B", "value":"<B>"}, "C=<C>" ]
}
`, "A@2 B@3 C@3"},
		"python": {varfile.Text, `env = {"A": "<A>"}  # not hizo:v1:...
task.set_env_variable(name="B", value="<B>")
c = hizo.decrypt(
    "C", "<C>")`, "A@1 B@2 C@4"},
		"toml": {varfile.Text, "[db]\na = '<A>'\nurl = \"x://{B=<B>}@db\"", "A@2 B@3"},
		"yaml with longer strings and a comment": {
			varfile.YAML, "a: <A>\nx: ${hizo:B,<B>}\ny: '{C=<C>}'\n# A: <A>", "A@1 B@2 C@3 A@4",
		},
		"one text twice on a line": {varfile.JSON, `[{"A":"<A>"},{"A":"<A>"}]`, "A@1 A@1"},
	} {
		text := fill(c.text, old)
		values, err := varfile.Find(c.format, []byte(text))
		if err != nil {
			t.Errorf("%s: %v", what, err)
			continue
		}
		var found, texts []string
		for _, v := range values {
			found = append(found, fmt.Sprintf("%s@%d", v.Names[0], v.Line))
			texts = append(texts, fresh[v.Names[0]])
		}
		if got := strings.Join(found, " "); got != c.found {
			t.Errorf("%s: found %s, want %s", what, got, c.found)
			continue
		}
		want := fill(c.text, fresh)
		if got := string(varfile.Replace([]byte(text), values, texts)); got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", what, got, want)
		}
	}
}

func TestFindRejects(t *testing.T) {
	a := encrypt(t, "A")["A"]
	// No base64 text has 4n+1 digits. Other lengths can be valid, and then only decryption fails.
	cut := a[:len(a)-(len(a)-len(encryptedvar.Prefix))%4-3]
	for what, c := range map[string]struct {
		format varfile.Format
		text   string
		line   int
		says   string
	}{
		"cut off":          {varfile.Dotenv, "X=1\nA=" + cut, 2, "not an encrypted variable"},
		"escaped":          {varfile.JSON, "{\n\"A\": \"h\\u0069" + a[2:] + "\"}", 2, "escapes"},
		"no name":          {varfile.YAML, "- " + a, 1, "not the name of a variable"},
		"not a variable":   {varfile.YAML, "a/b: " + a, 1, "not the name of a variable"},
		"not JSON":         {varfile.JSON, "{\"A\": " + a, 1, "not valid JSON"},
		"unfinished JSON":  {varfile.JSON, "{\"A\": \"" + a + "\"", 1, "not valid JSON"},
		"not YAML":         {varfile.YAML, "a: [", 1, "not valid YAML"},
		"not dotenv":       {varfile.Dotenv, "x y", 1, "NAME=VALUE"},
		"over two lines":   {varfile.YAML, "A: >-\n  " + a[:40] + "\n  " + a[40:], 2, "not an encrypted variable"},
		"larger than that": {varfile.JSON, strings.Repeat(" ", varfile.MaxFile+1), 1, "larger"},
	} {
		_, err := varfile.Find(c.format, []byte(c.text))
		e, ok := errors.AsType[*varfile.Error](err)
		if !ok || e.Line != c.line || !strings.Contains(e.Reason, c.says) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := varfile.Find("toml", nil); !errors.Is(err, varfile.ErrFormat) {
		t.Errorf("an unknown format: %v", err)
	}
}

func TestFormatOf(t *testing.T) {
	for path, want := range map[string]varfile.Format{
		"a/.env": "dotenv", ".env.production": "dotenv", "x.env": "dotenv", "b.YAML": "yaml", "c.yml": "yaml",
		"d.json": "json", "e.toml": "text", "f": "text",
	} {
		if got := varfile.FormatOf(path); got != want {
			t.Errorf("%s is %q", path, got)
		}
	}
}

// Find never panics, and replacing each found value with itself leaves the file unchanged.
func FuzzFind(f *testing.F) {
	variables := encrypt(f, "A", "B")
	for _, text := range []string{
		"A=<A>", "export A='<A>'", "a:\n- name: A\n  value: <A>\n", `{"A":"<A>","b":["B=<B>"]}`,
		"A: &x <A>\nB: *x", "? A\n: <A>",
	} {
		f.Add("dotenv", fill(text, variables))
		f.Add("yaml", fill(text, variables))
		f.Add("json", fill(text, variables))
	}
	f.Fuzz(func(t *testing.T, format, text string) {
		values, err := varfile.Find(varfile.Format(format), []byte(text))
		if err != nil {
			return
		}
		var texts []string
		for _, v := range values {
			texts = append(texts, v.Encrypted.Text())
		}
		if got := string(varfile.Replace([]byte(text), values, texts)); got != text {
			t.Errorf("%q became %q", text, got)
		}
	})
}
