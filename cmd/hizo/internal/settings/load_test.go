package settings

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func writeTree(t *testing.T, files map[string]string) {
	t.Chdir(t.TempDir())
	for name, text := range files {
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestMistakes(t *testing.T) {
	const rotation = "rotations: {ml/db: {every: 1h, target: webhook, options: {%}}}"
	option := func(text string) string { return strings.Replace(rotation, "%", text, 1) }
	for text, want := range map[string]string{
		"pipelins: {}":                                                                              `main.yaml:2: unknown key: did you mean "pipelines"?`,
		"workloads: {mll/w: {}}":                                                                    `did you mean "ml"?`,
		"workloads: {ml/dup: {}}":                                                                   "other.yaml:1: this key is also defined at c/main.yaml:2",
		"pipelines: {ml/p: {env: {A: encrypted, A: x}}}":                                            "also defined at",
		"pipelines: {ml/p: {identities: [dupp]}}":                                                   `no such workload: did you mean "ml/dup"?`,
		"pipelines: {ml/p: {allow: [workload/ml/dup]}}":                                             "workloads belong under identities",
		"pipelines: {ml/p: {env: {PATH: 'hizo://ml/db#p'}}}":                                        "allow-reserved",
		"pipelines: {ml/p: {env: {A: 'hizo://nlp/db#p'}}}":                                          "add it to that vault's shares",
		"pipelines: {ml/p: {env: {A: 'hizo-lease://ml/r#password'}}}":                               "no such lease role",
		"pipelines: {ml/p: {identities: [dup]}, ml/q: {identities: [dup]}}":                         "runs one pipeline",
		"pipelines: {ml/p: {env: {A: 'x://{hizo://ml/db#u}:hunter2@h'}}}":                           "holds a password",
		"vaults: {cv: {}}":                                                                          "also defined at c/main.yaml:1",
		"secrets: {&k ml/x: {}, *k : {}}":                                                           "expected a name as the key",
		"pipelines: {ml/p: {allow: [ann]}}":                                                         "expected user/NAME",
		"bindings: {ml/b: {issuer: i, workload: ml/dup, match: {a: b}}}":                            "without a prefix",
		"issuers: {i: {trust-domain: d, url: 'https://x'}}":                                         "trust-domain and bundle together",
		"pipelines: {ml/p: null}":                                                                   "no such key",
		"pipelines: {ml/p: &x {}, ml/q: *x}":                                                        "aliases",
		"policies: {p: {text: 'permit (principal, action == Hizo::Action::\"injet\", resource);'}}": "line 1, column",
		"bindings: {ml/b: {workload: dup, match: {a: b}}}":                                          "the key issuer is missing",
		option("url: 'https://u:hunter2@h'"):                                                        "holds a password",
		"pipelines: {ml/p: {env: {A: 'user={hizo://ml/db#u} Password=hunter2'}}}":                   "holds a password",
		option("password: hunter2"):                                                                 "stored unencrypted",
		option("ca: '@../outside'"):                                                                 "only files in the folder",
		option("ca: '@/etc/passwd'"):                                                                "only files in the folder",
		option("ca: '@.git/config'"):                                                                "no hidden ones",
		option("ca: '@key.pem'"):                                                                    "private key",
	} {
		writeTree(t, map[string]string{
			"c/main.yaml": "vaults: {ml: {}, nlp: {}}\n" + text, "c/other.yaml": "workloads: {ml/dup: {}}",
			"outside": "x", "c/.git/config": "x", "c/key.pem": "-----BEGIN PRIVATE KEY-----\n",
		})
		files := must(Load("c"))
		if files.CheckReferences() == nil || !strings.Contains(files.Err().Error(), want) ||
			strings.Contains(files.Err().Error(), "hunter2") {
			t.Errorf("%s: got %v, want %s", text, files.Err(), want)
		}
	}
}

func TestNullRemovesNothingWithinAFolder(t *testing.T) {
	writeTree(t, map[string]string{"c/a.yaml": "vaults: {ml: {}}", "c/b.yaml": "vaults: null"})
	if err := must(Load("c")).Err(); err == nil || !strings.Contains(err.Error(), "also defined at") {
		t.Error(err)
	}
}

func TestSymbolicLinksAreNotRead(t *testing.T) {
	writeTree(t, map[string]string{"c/main.yaml": "policies: {p: {text: '@link'}}", "c/.git/config": "x"})
	if err := os.Symlink(".git/config", "c/link"); err != nil {
		t.Skip(err)
	}
	if _, err := Load("c"); err == nil {
		t.Error("the folder was accepted")
	}
	if err := os.Symlink("c", "teams"); err != nil {
		t.Fatal(err)
	}
	if _, err := Load("teams/main.yaml"); err == nil {
		t.Error("a link in the path was followed")
	}
	if err := must(Load("c/main.yaml")).Err(); err == nil || !strings.Contains(err.Error(), "symbolic links") {
		t.Error(err)
	}
}

// A pasted secret replaces each key and each value of a file with all kinds of objects in turn.
func TestMistakesDoNotQuoteTheInput(t *testing.T) {
	const text = `vaults: { ml : { max-age : 1h , shares : { hizo://ml/db : [ nlp ] } } }
secrets: { ml/db : { owner : x } }
workloads: { ml/w : { disabled : true } }
issuers: { i : { url : 'https://x' , algorithm : [ RS256 ] } }
bindings: { ml/b : { issuer : i , workload : w , condition : 'context.claims.hasTag("a")' } }
pipelines: { ml/p : { identities : [ w ] , allow : [ user/ann ] , env : { A : encrypted } , all-fields : [ 'hizo://ml/db#*' ] } }
policies: { p : { text : 'forbid(principal,action==Hizo::Action::"inject",resource);' } }
rotations: { ml/db : { cron : '@daily' , tz : UTC , target : redis , options : { admin : ml/db } } }
lease-roles: { ml/r : { kind : redis , admin : ml/db , limit : 5 , options : { host : h } } }
upstreams: { ml/u : { kind : http , secret : ml/db , lease-role : ml/r , options : { url : 'https://h.example' , allow : 'GET /' } } }`
	if err := load(t, text).Err(); err != nil {
		t.Fatal(err)
	}
	words := strings.Split(text, " ")
	for i, word := range words {
		if len(word) == 1 && strings.Contains("{}[]:,", word) {
			continue
		}
		for _, pasted := range []string{"hunter2", "Hunter2!", "*hunter2", "hizo://hunter2!"} {
			words[i] = pasted
			files := load(t, strings.Join(words, " "))
			if files.CheckReferences() != nil && strings.Contains(files.Err().Error(), "unter2") {
				t.Errorf("%s in place of %s: %v", pasted, word, files.Err())
			}
		}
		words[i] = word
	}
}

func TestOverlay(t *testing.T) {
	writeTree(t, map[string]string{
		"base/a.yaml": `vaults: {ml: }
pipelines:
  ml/debug: {allow: [user/ann]}
  ml/train: {allow: [user/ann, user/bob], env: {A: encrypted, B: encrypted}}
rotations: {ml/db: {every: 1d, target: redis, options: {host: staging, port: 010, ca: "@ca.pem", x: "@@y"}}}`,
		"base/ca.pem": "staging CA",
		"prod/a.yaml": `pipelines:
  ml/debug: null
  ml/train: {allow: [user/cy], env: {B: null}}
rotations: {ml/db: {options: {host: no, ca: "@ca.pem"}}}`,
		"prod/ca.pem": "production CA",
	})
	files := must(Load("base", "prod"))
	want := Config{
		Vaults:    map[string]*Vault{"ml": {}},
		Pipelines: map[string]*Pipeline{"ml/train": {Allow: []string{"user/cy"}, Env: map[string]string{"A": encrypted}}},
		Rotations: map[string]*Rotation{"ml/db": {Every: "24h", Target: "redis", Options: map[string]string{
			"host": "no", "port": "010", "ca": "production CA", "x": "@y",
		}}},
	}
	if files.Err() != nil || !reflect.DeepEqual(files.Config, want) {
		t.Fatalf("%v\n%s", files.Err(), must(files.YAML()))
	}
	if again := load(t, string(must(files.YAML()))); !reflect.DeepEqual(again.Config, want) {
		t.Errorf("the export reads as\n%s", must(again.YAML()))
	}
	if err := os.WriteFile("prod/ca.pem", []byte("another CA"), 0o600); err != nil {
		t.Fatal(err)
	}
	if must(Load("base", "prod")).Hash == files.Hash {
		t.Error("the hash does not cover @FILE")
	}
}
