package secretfile

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

var (
	realTools = flag.Bool("tools", false, "encrypt files with the real tools, and run the commands that errors name")
	update    = flag.Bool("update", false, "with -tools, rewrite testdata/encrypted")
)

// encrypted has one entry per test file. The `encrypt` field is the command with which a real tool
// encrypts DB_PASSWORD=s3cret, and `command` is the decryption command that Hizo's error must
// suggest. The files in testdata/encrypted were created with SOPS 3.13.1, age 1.3.1, dotenvx
// 2.38.2, ansible-core 2.19.15, git-crypt 0.7, GnuPG 2.2, OpenSSL 3.0, ejson 1.5.4 and kubeseal
// 0.27.1.
var encrypted = map[string]struct{ encrypt, command string }{
	"sops.env":  {"sops -e p.env >$F", "sops -d sops.env"},
	"sops.yaml": {"sops -e p.yaml >$F", "sops -d sops.yaml"},
	"sops.json": {"sops -e p.json >$F", "sops -d sops.json"},
	"sops.ini":  {"(echo [db]; cat p.env) >p.ini; sops -e p.ini >$F", "sops -d sops.ini"},
	"sops.bin":  {"cp p.env p.bin; sops -e p.bin >$F", "sops -d sops.bin"},
	"sops.env.enc": {
		"sops -e p.env >$F", "sops -d --input-type dotenv --output-type dotenv sops.env.enc",
	},
	"sops-secret.yaml": {"sops -e --encrypted-regex '^data$' secret.yaml >$F", "sops -d sops-secret.yaml"},
	"dotenvx.env":      {"cp p.env $F; dotenvx encrypt -f $F", "dotenvx decrypt --stdout -f dotenvx.env"},
	"age.bin":          {"age -r $SOPS_AGE_RECIPIENTS p.env >$F", "age -d -i KEY_FILE age.bin"},
	"age.asc":          {"age -a -r $SOPS_AGE_RECIPIENTS p.env >$F", "age -d -i KEY_FILE age.asc"},
	"gpg.bin":          {"gpg -e -r test@example.com -o $F p.env", "gpg -d gpg.bin"},
	"gpg.asc":          {"gpg -a -e -r test@example.com -o $F p.env", "gpg -d gpg.asc"},
	"gpg-symmetric":    {"gpg -c -o $F p.env", "gpg -d gpg-symmetric"},
	"ansible.yaml":     {"ansible-vault encrypt --output $F p.yaml", "ansible-vault view ansible.yaml"},
	"ansible-inline.yaml": {
		"ansible-vault encrypt_string s3cret --name NAME >$F",
		"ansible localhost -e @ansible-inline.yaml -m debug -a var=NAME",
	},
	"openssl.bin": {
		"openssl enc -aes-256-cbc -pbkdf2 -in p.env -out $F <passwords",
		"openssl enc -d -aes-256-cbc -pbkdf2 -in openssl.bin",
	},
	"a.ejson": {
		`printf '{"_public_key":"%s","DB_PASSWORD":"s3cret"}' $(ejson keygen -w) >$F; ejson encrypt $F`,
		"ejson decrypt a.ejson",
	},
	"git-crypt.env": {
		`git init -q; git-crypt init; echo "$F filter=git-crypt" >.gitattributes; cp p.env $F; git add $F .gitattributes
		git -c user.name=a -c user.email=a@example.com commit -qm a; git-crypt add-gpg-user -n test@example.com
		git -c user.name=a -c user.email=a@example.com commit -qm b; git-crypt lock`,
		"git-crypt unlock && cat git-crypt.env",
	},
	"sealed.yaml": {
		`openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -subj /CN=a -out cert.pem
		kubeseal --cert cert.pem -n ml -o yaml <secret.yaml >$F`,
		"kubectl get secret db -n ml -o yaml",
	},
}

// rejected checks that a file is rejected in every format, with an error that has the wanted text.
func rejected(t *testing.T, path string, text []byte, want string) {
	t.Helper()
	_, err := Source{Path: path, Destination: "ml/app"}.Parse(text)
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%s %.60q: %v, want %q", path, text, err, want)
	}
	for _, format := range []string{"env", "json", "yaml"} {
		if _, err := (Source{Format: format}).Parse(text); err == nil {
			t.Errorf("%s %.60q is accepted as %s", path, text, format)
		}
	}
}

// SOPS 3.13.1 keeps a file's format and replaces each value with ENC[…], so a reader can take the
// ciphertext for the value (jdx/mise#12331). The variable `encrypted` lists the other tools.
func TestEncryptedFilesAreRejected(t *testing.T) {
	for file, c := range encrypted {
		text, err := os.ReadFile("testdata/encrypted/" + file)
		if err != nil {
			t.Fatal(err)
		}
		rejected(t, file, text, "`"+c.command)
	}
}

// These samples follow the documentation of each tool.
func TestReferencesAreRejected(t *testing.T) {
	random := strings.Repeat("Ab3/", 12)
	for value, want := range map[string]string{
		"op://dev/db/password":                                "`op inject -i 'my file' | hizo secret import ml/app -`",
		"postgres://u:{{ op://dev/db/password }}@db":          "op inject",
		"ref+vault://secret/db#/password":                     "vals flatten -f",
		"x-secretref+awssecrets://db+":                        "vals flatten -f",
		"@Microsoft.KeyVault(VaultName=v;SecretName=db)":      "Azure Key Vault",
		"{{resolve:secretsmanager:db:SecretString:password}}": "AWS",
		"sm://project/db":                                     "Google",
		"vault:secret/data/db#password":                       "Vault reference",
		"<path:secret/data/db#password>":                      "Vault reference",
		"vault:v1:" + random:                                  "ciphertext of Vault",
		"v1:" + random[:16] + ":" + random:                    "Pulumi",
		"bao:secret/data/db#password":                         "Vault reference",
		"U2FsdGVkX1" + random:                                 "OpenSSL",
		"AQICAH" + random:                                     "AWS KMS",
		"{{secrets/scope/key}}":                               "Databricks",
		"arn:aws:secretsmanager:us-east-1:1:secret:db:pw::":   "AWS",
		"keeper://uid/field/password":                         "Keeper",
		"ENC[PKCS7," + random + "]":                           "eyaml",
		"ENC(" + random + ")":                                 "Jasypt",
		"{cipher}" + random:                                   "Spring",
		"hizo://ml/db#password":                               "`hizo run --env-file 'my file' -- COMMAND`",
		"postgres://u:{hizo-lease://ml/db#password}@db":       "hizo run",
		"hizo-connect://ml/db":                                "hizo run",
		"hizo:v1:" + random:                                   "hizo run",
	} {
		for _, form := range []string{
			"OK=1\nA='@'", "A: '@'", `{"A":{"b":["@"]}}`, "apiVersion: v1\nkind: Secret\nstringData:\n  A: '@'",
		} {
			text := []byte(strings.Replace(form, "@", value, 1))
			if _, err := (Source{Path: "my file", Destination: "ml/app"}).Parse(text); err == nil ||
				!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), value) {
				t.Errorf("%s: %v, want %q", text, err, want)
			}
		}
	}
	const object = "apiVersion: example.com/v1\nmetadata: {name: db}\nkind: "
	for text, want := range map[string]string{
		object + "ExternalSecret\nspec: {target: {name: made}}":                   "`kubectl get secret made -o yaml | hizo",
		object + "VaultStaticSecret\nspec: {destination: {name: made}}":           "kubectl get secret made",
		object + "SecretProviderClass\nspec: {secretObjects: [secretName: made]}": "kubectl get secret made",
		object + "Secret\ndata: {A: eA==}\n---\n" + object + "OnePasswordItem":    "kubectl get secret db",
		"# development\nDOTENV_VAULT_DEVELOPMENT=\"" + random + "\"\n":            "dotenv-vault decrypt",
		"config:\n  app:pw:\n    secure: AAABA" + random:                          "`pulumi config --show-secrets",
		`{"IsEncrypted":true,"Values":{"A":"x"}}`:                                 "`func settings decrypt",
		random + "--" + random[:16] + "--" + random[:22] + "==":                   "rails",
	} {
		rejected(t, "file", []byte(text), want)
	}
}

func TestValuesThatResembleReferencesAreAccepted(t *testing.T) {
	const text = "# OLD=op://dev/db/password\nA=shop://a/b\nB=encrypted:yes\nC=vault:8200\nD=ENC(x)\nE=wasm://a\n" +
		"F=arn:aws:secretsmanager:us-east-1:1:secret:db\nG=v1:a:b\nDOTENV_VAULT_PATH=/x\nH=!vault\n" +
		"ICON=AAABAAEAEBAAAAEAIABoBAAAFgAAACgAAAAQ\n"
	if _, err := (Source{}).Parse([]byte(text)); err != nil {
		t.Error(err)
	}
}

// These sample responses follow the API references of AWS Systems Manager, Google Secret Manager,
// Azure Key Vault and Vault. They must be rejected, because their JSON members are metadata about a
// secret, not the secret's fields.
func TestEnvelopesAreRejected(t *testing.T) {
	const vault, get = `{"request_id":"","lease_duration":0,"data":`, "`vault kv get -format=json"
	for text, want := range map[string]string{
		`{"Parameter":{"Name":"/a","Type":"SecureString","Value":"x"}}`:                 "`aws ssm get-parameter ",
		`{"Parameters":[{"Name":"/a","Type":"SecureString","Value":"x"}]}`:              "get-parameters-by-path",
		`{"name":"projects/1/secrets/a/versions/1","payload":{"data":"eA=="}}`:          ".payload.data",
		`{"attributes":{"enabled":true},"id":"https://v/secrets/a/1","value":"x"}`:      "`jq '{value}' FILE",
		vault + `{"current_version":1,"oldest_version":0,"versions":{}}}`:               get,
		vault + `{"created_time":"","deletion_time":"","destroyed":false,"version":1}}`: get,
		vault + `{"accessor":"a","creation_ttl":0,"id":"x","policies":["root"]}}`:       get,
		`{"accessor":"a","creation_ttl":0,"id":"x","policies":["root"]}`:                get,
	} {
		if _, err := (Source{}).Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
		if _, err := (Source{Format: "json"}).Parse([]byte(text)); err != nil {
			t.Errorf("%s as plain JSON: %v", text, err)
		}
	}
}

// These placeholders come from the manuals of the Serverless Framework, OmegaConf, Spring, Ansible,
// Helm and Rails. They cause only a warning, because the same text can be a real value. The same
// goes for nested objects.
func TestDoubtfulValuesCauseWarnings(t *testing.T) {
	for text, want := range map[string]string{
		"A: ${ssm:/canary}":           "A looks like a placeholder",
		"A: ${oc.env:canary}":         "placeholder",
		`{"A":"db://u:${canary}@db"}`: "placeholder",
		`A: "{{ canary }}"`:           "placeholder",
		"A=hizo:/ml/canary#f":         "A looks like a mistyped reference",
		"A: <%= canary %>":            "placeholder",
		"A: ['${canary}']":            "placeholder",
		"apiVersion: v1\nkind: Secret\nstringData: {A: <canary>}": "placeholder",
		`{"A":{"b":"canary"}}`:                          "A is nested",
		"A:\n- b: canary":                               "A is nested",
		`{"A":"{\"b\":{\"c\":1}}","B":"pa$word","C":5}`: "",
		`{"$secrets":{"a":{"A":{"b":"${canary}"}}}}`:    "",
	} {
		f, err := Source{}.Parse([]byte(text))
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		if got := strings.Join(f.Notes, "\n"); !strings.Contains(got, want) || want == "" && got != "" ||
			strings.Contains(got, "canary") {
			t.Errorf("%s: warnings %q, want %q", text, got, want)
		}
	}
}

// TestRealTools encrypts a file with each tool, and runs the command that the error names.
func TestRealTools(t *testing.T) {
	if !*realTools {
		t.Skip("needs SOPS and other tools: run make e2e SUITE=dotenv")
	}
	dir := t.TempDir()
	shell := func(file, script string) []byte {
		// Use setsid to detach from the terminal. The tools then read their passwords from standard
		// input.
		cmd := exec.Command("setsid", "-w", "sh", "-ec", `export HOME=$PWD GNUPGHOME=$PWD EJSON_KEYDIR=$PWD F=$1
			export SOPS_AGE_KEY_FILE=KEY_FILE ANSIBLE_VAULT_PASSWORD_FILE=password LC_ALL=C.UTF-8
			export SOPS_AGE_RECIPIENTS=$(age-keygen -y KEY_FILE)
			`+script, "sh", file)
		var stderr strings.Builder
		cmd.Dir, cmd.Stdin, cmd.Stderr = dir, strings.NewReader("password\n"), &stderr
		out, err := cmd.Output()
		if err != nil {
			t.Errorf("%s: %v: %s", script, err, &stderr)
		}
		return out
	}
	defer shell("", "gpgconf --kill all")
	shell("", `age-keygen -o KEY_FILE; echo password >password; cat password password >passwords
		printf 'batch\npinentry-mode loopback\npassphrase password\n' >gpg.conf; echo s2k-count 65536 >gpg-agent.conf
		gpg --quick-gen-key test@example.com future-default default never
		echo DB_PASSWORD=s3cret >p.env; echo DB_PASSWORD: s3cret >p.yaml; echo '{"DB_PASSWORD":"s3cret"}' >p.json
		kubectl create secret generic db --from-env-file p.env --dry-run=client -o yaml >secret.yaml`)
	imports := func(what string, text []byte) {
		if f, err := (Source{}).Parse(text); err != nil || string(f.Secrets[""].Fields["DB_PASSWORD"]) != "s3cret" {
			t.Errorf("%s: imported %q: %v", what, f, err)
		}
	}
	imports("kubectl", shell("", "cat secret.yaml"))
	for file, c := range encrypted {
		shell(file, c.encrypt)
		text, _ := os.ReadFile(filepath.Join(dir, file))
		rejected(t, file, text, "`"+c.command)
		switch file {
		case "sealed.yaml": // needs a cluster
		case "ansible-inline.yaml":
			if out := shell(file, c.command); !strings.Contains(string(out), `"NAME": "s3cret"`) {
				t.Errorf("%s: %s", c.command, out)
			}
		default:
			imports(c.command, shell(file, c.command))
		}
		if *update {
			if err := os.WriteFile("testdata/encrypted/"+file, text, 0o600); err != nil {
				t.Error(err)
			}
		}
	}
}
