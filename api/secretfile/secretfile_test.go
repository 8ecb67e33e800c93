package secretfile

import (
	"maps"
	"os"
	"strings"
	"testing"
)

// fromVault reads a file from testdata that was exported by a real Vault 2.0.1. The test inputs for
// the other tools are handwritten, based on those tools' source code and manuals.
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
		{"Vault", `{"data":{"A":"x y","B":""},"metadata":{"created_time":"2026-01-01T00:00:00Z","version":1}}`, two},
		{"Vault", `{"data":{"data":{"A":"x y","B":""},"metadata":{"created_time":"","version":1}}}`, two},
		{"json", `{"data":1,"metadata":{"version":1}}`, `{"data":1,"metadata":{"version":1}}`},
		{
			"Pulumi",
			`{"app:pw":{"value":"x","secret":true},"app:l":{"value":"[1]","objectValue":[1],"secret":false}}`,
			`{"app_l":[1],"app_pw":"x"}`,
		},
		{
			"Terraform",
			`{"pw":{"sensitive":true,"type":"string","value":"x"},"n":{"sensitive":false,"type":"number","value":5}}`,
			`{"n":5,"pw":"x"}`,
		},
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
		f, err := Source{}.Parse([]byte(c.text))
		if err != nil {
			t.Errorf("%s: %v", c.text, err)
		} else if got := string(Marshal(f.Secrets)); got != c.want || f.Format != c.format {
			t.Errorf("%s\n got %s %s\nwant %s %s", c.text, f.Format, got, c.format, c.want)
		}
	}
}

// Kubernetes 1.34 decodes a Secret's `data` as base64, and `stringData` overrides it ("Secrets" in
// its documentation). Several Secrets can come in three forms: kubectl prints a List, the API
// server returns a SecretList whose items have no kind, and Helm prints separate documents with
// comments.
func TestKubernetesSecrets(t *testing.T) {
	const head = "apiVersion: v1\nkind: Secret\nmetadata:\n  creationTimestamp: null\n  name: db\n"
	const a, b = `"metadata":{"name":"a"},"data":{"A":"eA=="}}`, `"metadata":{"name":"b"},"stringData":{"B":"y"}}`
	const both, secret = `{"$secrets":{"a":{"A":"x"},"b":{"B":"y"}}}`, `{"apiVersion":"v1","kind":"Secret",`
	for text, want := range map[string]string{
		head + "data:\n  DB_PASSWORD: czNjcmV0\n":                `{"DB_PASSWORD":"s3cret"}`,
		head + "data: {A: eA==, B: eA==}\nstringData: {B: y}":    `{"A":"x","B":"y"}`,
		head + "data:\n  .key: /wA=\n  E:\n  N: 1234\n":          `{".key":{"$base64":"/wA="},"E":"","N":{"$base64":"1234"}}`,
		head + "data:\n  A: |\n    czNj\n    cmV0\n":             `{"A":"s3cret"}`,
		head + "stringData:\n  A: |\n    x\n  B: 007\n  C: 1.10": `{"A":"x\n","B":"007","C":"1.10"}`,
		"---\n# Source: empty.yaml\n---\n# Source: db.yaml\n" + head + "data: {A: eA==}\n---\n---\n" +
			"apiVersion: v1\nkind: ConfigMap\ndata: {C: z}\n---\n": `{"A":"x"}`,
		secret + a:                     `{"A":"x"}`,
		secret + a + "\n" + secret + b: both,
		"---\n" + secret + a + "\n---\n---\n" + secret + b:                                  both,
		`{"apiVersion":"v1","kind":"List","items":[` + secret + a + "," + secret + b + "]}": both,
		`{"apiVersion":"v1","kind":"SecretList","items":[{` + a + ",{" + b + "]}":           both,
	} {
		for _, format := range []string{"auto", map[bool]string{true: "json", false: "yaml"}[text[0] == '{']} {
			if f, err := (Source{Format: format}).Parse([]byte(text)); err != nil {
				t.Errorf("%s: %v", text, err)
			} else if got := string(Marshal(f.Secrets)); got != want {
				t.Errorf("%s\n got %s\nwant %s", text, got, want)
			}
		}
	}
	for text, want := range map[string]string{
		head + "data: {A: canary!}":                 "not base64",
		head + "stringData: {A: {b: canary}}":       "not a string",
		head + "data: {A: eA==}\n---\nA: canary":    "other documents",
		head + "data: {A: eA==}\n---\n" + head:      "two secrets",
		"apiVersion: v1\nkind: Config\nusers: []\n": "no Secret",
	} {
		if _, err := (Source{}).Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), "canary") {
			t.Errorf("%q: %v, want %q", text, err, want)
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
		`{"app:pw":{"secret":true}}`:        "--show-secrets",
		`{"A":{"$base64":"canary!"}}`:       "unexpected form",
		`{"SecretValues":[],"Errors":[{}]}`: "could not export",
		fromVault(t, "deleted.json"):        "deleted in Vault",
	} {
		if _, err := (Source{}).Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), "canary") {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

func TestRoundTrip(t *testing.T) {
	all := []Secret{
		{Fields: map[string][]byte{"ARN": []byte("a"), "SecretString": []byte("b")}},
		{Fields: map[string][]byte{"apiVersion": []byte("v1"), "kind": []byte("Secret")}},
		{Fields: map[string][]byte{"A": []byte("op://v/i/f"), "B": []byte("mac: ENC[AES256_GCM,data:")}},
		{Fields: map[string][]byte{
			"a.b": []byte(`{"$base64":"AA=="}`), "c": nil, "d": {0xff, 0},
		}, JSON: []string{"a.b", "c"}},
	}
	for _, value := range []string{"", " a ", "#", "'\"\\n$x`", "a\r\nb\n", `\`, "5", "null", "ü\u2028"} {
		s := Secret{Fields: map[string][]byte{"A": []byte(value)}}
		text, _, _ := s.Dotenv()
		if f, err := (Source{}).Parse(text); err != nil || !f.Secrets[""].Equal(s) {
			t.Errorf("%q: %v, %v", text, f, err)
		}
		all = append(all, s)
	}
	for _, s := range all {
		secrets := map[string]Secret{"": s}
		if f, err := (Source{}).Parse(Marshal(secrets)); err != nil ||
			!maps.EqualFunc(f.Secrets, secrets, Secret.Equal) {
			t.Errorf("%s: %v, %v", Marshal(secrets), f, err)
		}
	}
}
