package secretfile

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// foreign describes ciphertext or a reference that another tool writes into a file in place of the
// real values. The Python package has a copy of the patterns that apply to .env files
// (api/python/src/hizo/_dotenv.py).
type foreign struct {
	what    string
	pattern *regexp.Regexp
	// command is a shell command that prints the file with its real values. In it, FILE stands for
	// the file's path. command is "" if the tool has no such command.
	command string
}

const pulumiCommand = "pulumi config --show-secrets --json"

// The patterns are compiled on first use, to keep the start of hizo fast.
var (
	// foreignFiles returns the patterns that detect another tool's encryption in the text of a
	// file.
	foreignFiles = sync.OnceValue(func() []foreign {
		re := regexp.MustCompile
		return []foreign{
			{"Ansible Vault", re(`\A\s*\$ANSIBLE_VAULT;`), "ansible-vault view FILE"},
			{"git-crypt", re(`\A\x00GITCRYPT\x00`), "git-crypt unlock && cat FILE"},
			{"age", re(`\A(age-encryption\.org/v|\s*-----BEGIN AGE ENCRYPTED)`), "age -d -i KEY_FILE FILE"},
			{"GPG", re(`\A\s*-----BEGIN PGP MESSAGE`), "gpg -d FILE"},
			{"OpenSSL", re(`\ASalted__`), "openssl enc -d -aes-256-cbc -pbkdf2 -in FILE"},
			{"OpenSSL", re(`\AU2FsdGVkX1`), "openssl enc -d -a -aes-256-cbc -pbkdf2 -in FILE"},
			// Pulumi Cloud's ciphertext looks like a base64-encoded icon file, so also require the
			// "secure" key in front of it.
			{"Pulumi", re(`(?m)^[^#=\n]*\bsecure"?:\s*["']?AAABA[\w+/]{22}`), pulumiCommand},
			{"Rails", re(`\A[\w+/=]+--[\w+/]{16}--[\w+/]{22}==\s*\z`), "bin/rails encrypted:show FILE"},
			{
				"dotenv-vault", re(`(?m)^DOTENV_VAULT(="?vlt_|_\w+="?[\w+/]{38})`),
				`npx dotenv-vault decrypt "$DOTENV_KEY"`,
			},
		}
	})
	// foreignValues returns the patterns that detect a single value that is another tool's
	// ciphertext or reference.
	foreignValues = sync.OnceValue(func() []foreign {
		re := regexp.MustCompile
		return []foreign{
			{"ciphertext of SOPS", re(`^ENC\[AES256_GCM,data:`), "sops -d FILE"},
			{"ciphertext of dotenvx", re(`^encrypted:[\w+/]{100}`), "dotenvx decrypt --stdout -f FILE"},
			{"ciphertext of ejson", re(`^EJ\[\d:`), "ejson decrypt FILE"},
			{"ciphertext of eyaml", re(`^ENC\[(PKCS7|GPG|KMS),`), ""},
			{"ciphertext of Jasypt or Spring", re(`^(ENC\([\w+/=]{16,}\)$|\{cipher\})`), ""},
			{"ciphertext of Ansible Vault", re(`^\$ANSIBLE_VAULT;`), ""},
			{"ciphertext of age", re(`^(-----BEGIN AGE ENCRYPTED|YWdlLWVuY3J5cHRpb24ub3Jn)`), ""},
			{"ciphertext of GPG", re(`^-----BEGIN PGP MESSAGE`), ""},
			{"ciphertext of Pulumi", re(`^v1:[\w+/]{16}:[\w+/]{22}`), pulumiCommand},
			{"ciphertext of OpenSSL or CryptoJS", re(`^U2FsdGVkX1[\w+/]{12}`), ""},
			{"ciphertext of AWS KMS", re(`^AQICAH[\w+/]{22}`), ""},
			{"ciphertext of Vault", re(`^vault:v\d+:[\w+/]{22}`), ""},
			{"a 1Password reference", re(`(^|[\s{(="'])op://[^/]+/`), "op inject -i FILE"},
			{"a vals reference", re(`ref\+[a-z0-9]+://`), "vals flatten -f FILE"},
			{"an Azure Key Vault reference", re(`^@Microsoft\.KeyVault\(`), ""},
			{"an AWS reference", re(`\{\{resolve:(secretsmanager|ssm|ssm-secure):`), ""},
			// A bare ARN can be a legitimate value. Match only the reference form of Amazon ECS,
			// which appends :KEY:STAGE:VERSION.
			{"an AWS reference", re(`^arn:aws[\w-]*:secretsmanager:[\w-]*:\d*:secret(:[^:]*){4}$`), ""},
			{"a Databricks reference", re(`\{\{\s*secrets/[^/}]+/[^}]+\}\}`), ""},
			{"a Google Secret Manager reference", re(`^(\$\{)?(sm|berglas)://`), ""},
			{"a Vault reference", re(`^(>>)?(vault|bao):[\w/.-]+#\w|<path:[^>#]+#[^>]+>`), ""},
			{"a Keeper or Proton Pass reference", re(`^(keeper|pass)://[^/]+/`), ""},
		}
	})
	// placeholder matches text that looks like a template placeholder. Such text can also be a real
	// value.
	placeholder = lazyregexp.New(`\$\{.+\}|\{\{.+\}\}|<%=.+%>|^(<[\w-]+>|\[secret\])$`)
	sopsMAC     = lazyregexp.New(`(sops_mac|\bmac)"?\s*[:=]\s*"?ENC\[AES256_GCM,`)
)

// CheckFile returns an error if another tool has encrypted the file. The error names the command
// that imports the plaintext.
func (src Source) CheckFile(text []byte) error {
	text = bytes.TrimPrefix(text, []byte("\ufeff"))
	if sopsMAC().Match(text) {
		return src.reject("the file is encrypted with SOPS", src.sopsCommand(text))
	}
	for _, f := range foreignFiles() {
		if f.pattern.Match(text) {
			return src.reject("the file is encrypted with "+f.what, f.command)
		}
	}
	if bytes.Contains(text, []byte("!vault")) && bytes.Contains(text, []byte("$ANSIBLE_VAULT;")) {
		return fmt.Errorf("the file has values that are encrypted with Ansible Vault: show each with "+
			"`ansible localhost -e @%s -m debug -a var=NAME`, and store it with `hizo secret set`", src.word())
	}
	if string(member(text, "IsEncrypted")) == "true" && has(text, "Values") {
		return src.reject("the file is encrypted with Azure Functions Core Tools",
			"func settings decrypt && jq .Values FILE")
	}
	// A binary OpenPGP message begins with a packet of type 1 or 3 (RFC 9580, sections 4.2 and
	// 10.3).
	if !utf8.Valid(text) && strings.IndexByte("\x84\x85\x8c\xc1\xc3", text[0]) >= 0 {
		return src.reject("the file is encrypted with GPG", "gpg -d FILE")
	}
	return nil
}

// checkEnvelope returns an error if a JSON document is a raw API response of another secrets
// service, in a format that Hizo cannot import. The error suggests a command that imports the
// values.
func (src Source) checkEnvelope(doc []byte) error {
	if has(doc, "request_id", "lease_duration", "data") {
		doc = member(doc, "data")
	}
	var what, command string
	var parameters []json.RawMessage
	switch {
	case has(doc, "accessor", "creation_ttl", "policies"), has(doc, "current_version", "oldest_version", "versions"),
		has(doc, "created_time", "deletion_time", "destroyed", "version"):
		what, command = "Vault's description of a token or secret", "vault kv get -format=json MOUNT/PATH"
	case has(member(doc, "Parameter"), "Name", "Type", "Value"):
		what = "a response of AWS Systems Manager"
		command = "aws ssm get-parameter --name NAME --with-decryption --query '{value: Parameter.Value}' --output json"
	case json.Unmarshal(member(doc, "Parameters"), &parameters) == nil && len(parameters) > 0 &&
		has(parameters[0], "Name", "Type", "Value"):
		what = "a response of AWS Systems Manager"
		command = "aws ssm get-parameters-by-path --path PATH --with-decryption --output json | " +
			`jq '.Parameters | map({(.Name | split("/")[-1]): .Value}) | add'`
	case has(doc, "name") && has(member(doc, "payload"), "data"):
		what = "a response of Google Secret Manager" // gcloud prints URL-safe base64
		command = `jq '{value: {"$base64": (.payload.data | gsub("-"; "+") | gsub("_"; "/"))}}' FILE`
	case has(doc, "id", "value") && has(member(doc, "attributes"), "enabled"):
		what, command = "a response of Azure Key Vault", "jq '{value}' FILE"
	default:
		return nil
	}
	return src.reject("the file is "+what+" (--from json stores it as it is)", command)
}

// sopsCommand returns the command that decrypts a SOPS file. SOPS infers the format from the file's
// extension. If the extension does not indicate the format, the command specifies it explicitly.
func (src Source) sopsCommand(text []byte) string {
	format := "yaml"
	var object map[string]json.RawMessage
	switch {
	case bytes.Contains(text, []byte("sops_mac=")):
		format = "dotenv"
	case bytes.Contains(text, []byte("[sops]")):
		format = "ini"
	case json.Unmarshal(text, &object) != nil:
	case len(object) == 2 && object["data"] != nil && filepath.Ext(src.Path) != ".json":
		format = "binary"
	default:
		format = "json"
	}
	formats := map[string]string{".env": "dotenv", ".ini": "ini", ".json": "json", ".yaml": "yaml", ".yml": "yaml"}
	if format == cmp.Or(formats[filepath.Ext(src.Path)], "binary") {
		return "sops -d FILE"
	}
	return fmt.Sprintf("sops -d --input-type %s --output-type %[1]s FILE", format)
}

// CheckValue returns an error if a value is ciphertext or a reference of another tool. The error
// names the command that imports the real values.
func (src Source) CheckValue(field, value string) error {
	for _, f := range foreignValues() {
		if f.pattern.MatchString(value) {
			return src.reject(field+" holds "+f.what, f.command)
		}
	}
	return nil
}

// checkSecret checks that no value of a secret is ciphertext or a reference, including the strings
// inside JSON values. That applies to Hizo's own references and encrypted variables too, because
// Hizo does not resolve them inside a stored secret. checkSecret also returns warnings about values
// that are probably unintended.
func (src Source) checkSecret(s Secret) (warnings []string, _ error) {
	for _, field := range s.Names() {
		var value any = string(s.Fields[field])
		if slices.Contains(s.JSON, field) {
			_ = json.Unmarshal(s.Fields[field], &value) // null is stored as an empty value, and stays text
		}
		switch value.(type) {
		case []any, map[string]any:
			warnings = append(warnings, field+" is nested, and is stored as one field of JSON text")
		}
		for todo := []any{value}; len(todo) > 0; todo = todo[1:] {
			switch v := todo[0].(type) {
			case []any:
				todo = append(todo, v...)
			case map[string]any:
				todo = slices.AppendSeq(todo, maps.Values(v))
			case string:
				if name.HasReference(v) || strings.Contains(v, encryptedvar.Prefix) {
					return nil, fmt.Errorf("%s holds a Hizo reference or encrypted variable, not a value: "+
						"use the file with `hizo run --env-file %s -- COMMAND`, or remove this field",
						field, src.word())
				}
				if err := src.CheckValue(field, v); err != nil {
					return nil, err
				}
				if name.HasMistypedReference(v) {
					warnings = append(warnings, field+" looks like a mistyped reference, and is stored as text")
				}
				if placeholder().MatchString(v) {
					warnings = append(warnings, field+" looks like a placeholder, and is stored as it is written")
				}
			}
		}
	}
	return slices.Compact(warnings), nil
}

// reject returns the error for a file that does not contain the real values. `command` is a shell
// command that prints the real values, or "" if there is none.
func (src Source) reject(why, command string) error {
	destination := shellWord(cmp.Or(src.Destination, "VAULT/PATH"))
	if command == "" {
		return errors.New(why + ", not a value: remove it from the file, and store the value with `hizo secret set " +
			destination + " FIELD`")
	}
	return fmt.Errorf("%s: import the real values with `%s | hizo secret import %s -`", why,
		strings.NewReplacer("KEY_FILE", "KEY_FILE", "FILE", src.word()).Replace(command), destination)
}

// word returns the file's path, quoted for use in a shell command. It returns "FILE" if there is no
// path.
func (src Source) word() string {
	if src.Path == "" || src.Path == "-" {
		return "FILE"
	}
	return shellWord(src.Path)
}

// shellWord quotes s for a shell, if that is necessary.
func shellWord(s string) string {
	if strings.ContainsAny(s, " \t\n'\"\\`$;&|<>()*?[]{}#~!") {
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	return s
}
