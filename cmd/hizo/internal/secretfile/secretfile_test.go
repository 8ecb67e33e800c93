package secretfile

import (
	"maps"
	"os"
	"strings"
	"testing"
)

// fromVault reads an export that Vault 2.0.1 wrote to testdata. The exports of the other tools are
// modeled on their source code and manuals.
func fromVault(t *testing.T, file string) string {
	text, err := os.ReadFile("testdata/vault-" + file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestFormats(t *testing.T) {
	const typed, two = `{"DEBUG":true,"EMPTY":"","PIN":"007","PORT":5432,"TOKEN":"a \"b\"\nc"}`, `{"A":"x y","B":""}`
	const item = `{"id":"i","title":"My hub","category":"LOGIN","fields":[{"id":"notesPlain","purpose":"NOTES","label":"notesPlain"},
		{"id":"1","label":"api key","value":"k"},{"id":"2","label":"api key","section":{"id":"s","label":"test"},"value":"t"}]}`
	for _, c := range []struct{ format, text, want string }{
		{"env", "\ufeff# a: b\r\n\r\nexport A='x y'\r\nB=\r\n", two},
		{"env", "A=b: c", `{"A":"b: c"}`},
		{
			"json", `{"N": 12345678901234567890123, "O": {"z": [1.10], "a": "<"}, "Z": null}`,
			`{"N":12345678901234567890123,"O":{"z":[1.10],"a":"<"},"Z":null}`,
		},
		{
			"yaml", "A: 007\nB: 1.10\nC: no\nD: 0x1F\nE:\nF: '5'\nG: [1, a]\nH: !!binary /wA=\nI: a=b\n",
			`{"A":"007","B":1.10,"C":"no","D":"0x1F","E":null,"F":"5","G":[1,"a"],"H":{"$base64":"/wA="},"I":"a=b"}`,
		},
		{"yaml", "---\nA: |\n  5\n", `{"A":"5\n"}`},
		{"Vault", fromVault(t, "kv1.json"), typed},
		{"Vault", fromVault(t, "kv2.json"), typed},
		{"Vault", fromVault(t, "kv2.yaml"), typed},
		{
			"Doppler", `{"A":{"computed":"x y","raw":"${C}","computedVisibility":"masked","note":""},"B":{"computed":"","note":""}}`, two,
		},
		{
			"Infisical",
			`[{"key":"A","workspace":"w","value":"x y","type":"shared","_id":"1","tags":[]},{"key":"B","value":""}]`,
			two,
		},
		{"Infisical", "Key,Value\nA,x y\nB,\n", two},
		{
			"AWS Secrets Manager",
			`{"ARN":"arn","Name":"app","SecretString":"{\"A\":\"x y\",\"B\":\"\"}","VersionStages":["AWSCURRENT"]}`,
			two,
		},
		{"AWS Secrets Manager",
			`{"SecretValues":[{"ARN":"a","Name":"/p/a","SecretString":"null"},{"ARN":"b","Name":"rds!b","SecretBinary":"/wA="}],"Errors":[]}`,
			`{"$secrets":{"p/a":{"value":"null"},"rds_b":{"value":{"$base64":"/wA="}}}}`},
		{"1Password", item, `{"api_key":"k","test_api_key":"t"}`},
		{"1Password", item + `{"title":"b","category":"PASSWORD","fields":[{"id":"password","value":"p"}]}`,
			`{"$secrets":{"My_hub":{"api_key":"k","test_api_key":"t"},"b":{"password":"p"}}}`},
	} {
		f, err := Parse([]byte(c.text), "auto")
		if err != nil {
			t.Errorf("%s: %v", c.text, err)
		} else if got := string(Marshal(f.Secrets)); got != c.want || f.Format != c.format {
			t.Errorf("%s\n got %s %s\nwant %s %s", c.text, f.Format, got, c.format, c.want)
		}
	}
}

func TestMistakesAreNamedWithoutValues(t *testing.T) {
	for text, want := range map[string]string{
		"":                                  "no values",
		"canary":                            "names and values",
		"A=1\nB='canary":                    "line 2",
		"{\n\"A\": canary}":                 "line 2",
		"A: 1\nB: \"canary":                 "line 2",
		"A: *canary":                        "aliases",
		"a canary: 1":                       "field number 1",
		`{"A":"canary","A":"canary"}`:       "twice",
		`{"A":{"computed":null}}`:           "lacks the value of A",
		`{"A":{"$base64":"canary!"}}`:       "unexpected form",
		`{"SecretValues":[],"Errors":[{}]}`: "could not export",
		fromVault(t, "deleted.json"):        "deleted in Vault",
	} {
		if _, err := Parse([]byte(text), "auto"); err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), "canary") {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

func TestRoundTrip(t *testing.T) {
	all := []Secret{
		{Fields: map[string][]byte{"ARN": []byte("a"), "SecretString": []byte("b")}},
		{Fields: map[string][]byte{
			"a.b": []byte(`{"$base64":"AA=="}`), "c": nil, "d": {0xff, 0},
		}, JSON: []string{"a.b", "c"}},
	}
	for _, value := range []string{"", " a ", "#", "'\"\\n$x`", "a\r\nb\n", `\`, "5", "null", "ü\u2028"} {
		s := Secret{Fields: map[string][]byte{"A": []byte(value)}}
		text, _ := s.Dotenv()
		if f, err := Parse(text, "auto"); err != nil || !f.Secrets[""].Equal(s) {
			t.Errorf("%q: %v, %v", text, f, err)
		}
		all = append(all, s)
	}
	for _, s := range all {
		secrets := map[string]Secret{"": s}
		if f, err := Parse(Marshal(secrets), "auto"); err != nil || !maps.EqualFunc(f.Secrets, secrets, Secret.Equal) {
			t.Errorf("%s: %v, %v", Marshal(secrets), f, err)
		}
	}
}
