package secretfile

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// recognize returns the name of the tool that exported a JSON document, or "" if the document holds
// plain names and values.
func recognize(doc []byte) string {
	var list []json.RawMessage
	switch {
	case has(doc, "$secrets"):
		return "Hizo"
	case has(doc, "request_id", "lease_duration", "data"), isVaultVersion(doc),
		isVaultVersion(member(doc, "data")) && every(doc, func(key string, _ []byte) bool { return key == "data" }):
		return "Vault"
	case has(doc, "ARN", "SecretString"), has(doc, "ARN", "SecretBinary"), has(doc, "SecretValues"):
		return "AWS Secrets Manager"
	case has(doc, "title", "category", "fields"):
		return "1Password"
	case json.Unmarshal(doc, &list) == nil && len(list) > 0 && has(list[0], "key", "value"):
		return "Infisical"
	case every(doc, func(_ string, v []byte) bool { return has(v, "computed") }):
		return "Doppler"
	case every(doc, func(_ string, v []byte) bool { return has(v, "sensitive", "type", "value") }):
		return "Terraform"
	case every(doc, func(key string, v []byte) bool {
		secret := string(member(v, "secret"))
		return strings.Contains(key, ":") && (secret == "true" || secret == "false")
	}):
		return "Pulumi"
	}
	return ""
}

// every reports whether doc is an object with at least one member, and all members pass the test.
func every(doc []byte, test func(key string, value []byte) bool) bool {
	var object map[string]json.RawMessage
	_ = json.Unmarshal(doc, &object) // any other document has no members
	for key, value := range object {
		if !test(key, value) {
			return false
		}
	}
	return len(object) > 0
}

// member returns the value of a key, or nil if doc is not an object with that key.
func member(doc []byte, key string) json.RawMessage {
	var object map[string]json.RawMessage
	_ = json.Unmarshal(doc, &object) // any other document has no members
	return object[key]
}

// isVaultVersion reports whether doc is a secret version of Vault's KV engine, version 2.
func isVaultVersion(doc []byte) bool {
	return has(member(doc, "metadata"), "version", "created_time") &&
		every(doc, func(key string, _ []byte) bool { return key == "data" || key == "metadata" })
}

// export parses one JSON document that the given tool exported. The `several` argument says that
// the file has more than one document. In that case, each secret's name becomes its path.
func (f *File) export(tool string, doc []byte, several bool) error {
	switch tool {
	case "Hizo":
		return members(doc, func(_ string, secrets json.RawMessage) error {
			return members(secrets, func(path string, secret json.RawMessage) error { return f.object(path, secret) })
		})
	case "Vault":
		return f.vault(doc)
	case "AWS Secrets Manager":
		return f.aws(doc, several)
	case "1Password":
		return f.onePassword(doc, several)
	case "Infisical":
		return f.infisical(doc)
	case "Doppler":
		return f.doppler(doc)
	case "Terraform": // `terraform output -json`
		return members(doc, func(key string, v json.RawMessage) error { return f.addJSON("", key, member(v, "value")) })
	case "Pulumi":
		return f.pulumi(doc)
	}
	return f.object("", doc)
}

// vault parses the output of `vault kv get -format=json`, or its "data" member. Version 2 of
// Vault's KV engine nests the fields one level deeper than version 1.
func (f *File) vault(doc []byte) error {
	if !isVaultVersion(doc) {
		doc = member(doc, "data")
	}
	if has(member(doc, "metadata"), "version", "created_time") {
		if doc = member(doc, "data"); !has(doc) {
			return errors.New("this version is deleted in Vault: export another one")
		}
	}
	return f.object("", doc)
}

// pulumi parses the output of `pulumi config --show-secrets --json`. Its keys are NAMESPACE:NAME.
func (f *File) pulumi(doc []byte) error {
	return members(doc, func(key string, v json.RawMessage) error {
		value := member(v, "objectValue")
		if value == nil {
			value = member(v, "value")
		}
		if value == nil {
			return fmt.Errorf("the export lacks the value of %s: export it with `%s`", key, pulumiCommand)
		}
		return f.addJSON("", f.rename(key, notInVariable()), value)
	})
}

// doppler parses the output of `doppler secrets --json`.
func (f *File) doppler(doc []byte) error {
	return members(doc, func(field string, raw json.RawMessage) error {
		var v struct{ Computed *string }
		if err := decode(raw, &v); err != nil {
			return err
		}
		if v.Computed == nil {
			return fmt.Errorf(
				"the export lacks the value of %s: export it with a token that may read restricted secrets", field)
		}
		return f.add("", field, []byte(*v.Computed), false)
	})
}

// infisical parses the output of `infisical export --format=json`.
func (f *File) infisical(doc []byte) error {
	var list []struct{ Key, Value string }
	err := decode(doc, &list)
	for _, v := range list {
		err = cmp.Or(err, f.add("", v.Key, []byte(v.Value), false))
	}
	return err
}

// aws parses the output of `aws secretsmanager get-secret-value` and `batch-get-secret-value`.
func (f *File) aws(doc []byte, several bool) error {
	var v struct {
		Name, SecretString, NextToken string
		SecretBinary                  []byte
		SecretValues, Errors          []json.RawMessage
	}
	err := decode(doc, &v)
	switch {
	case err != nil:
		return err
	case len(v.Errors) > 0:
		return errors.New("AWS could not export all secrets: see Errors in the file")
	case v.SecretValues != nil:
		if v.NextToken != "" {
			f.Notes = append(f.Notes, "AWS has more secrets than this page: export the others with --next-token")
		}
		for _, one := range v.SecretValues {
			err = cmp.Or(err, f.aws(one, true))
		}
		return err
	}
	path, err := f.pathOf(v.Name, several)
	switch {
	case err != nil:
		return err
	case v.SecretBinary != nil:
		return f.add(path, "value", v.SecretBinary, false)
	case has([]byte(v.SecretString)):
		return f.object(path, []byte(v.SecretString))
	}
	return f.add(path, "value", []byte(v.SecretString), false)
}

// onePassword parses the output of 1Password's `op item get --format json`.
func (f *File) onePassword(doc []byte, several bool) error {
	var item struct {
		Title  string
		Files  []struct{}
		Fields []struct {
			ID, Label string
			Value     *string // nil if the field was left blank in 1Password
			Section   struct{ Label string }
		}
	}
	if err := decode(doc, &item); err != nil {
		return err
	}
	if len(item.Files) > 0 {
		f.Notes = append(f.Notes, fmt.Sprintf("the files attached to %q are not in the export", item.Title))
	}
	labels := map[string]int{}
	for _, v := range item.Fields {
		if v.Value != nil {
			labels[v.Label]++
		}
	}
	path, err := f.pathOf(item.Title, several)
	for _, v := range item.Fields {
		label := cmp.Or(v.Label, v.ID)
		if v.Value == nil {
			continue
		}
		if labels[v.Label] > 1 && v.Section.Label != "" {
			label = v.Section.Label + " " + label
		}
		err = cmp.Or(err, f.add(path, f.rename(label, notInVariable()), []byte(*v.Value), false))
	}
	return err
}

var (
	notInVariable = lazyregexp.New(`\W+`)
	notInPath     = lazyregexp.New(`[^\pL\pN/_.+=:,-]+`)
)

// pathOf returns the Hizo path for a secret that another tool exported under the given title. If
// the file holds only one secret, the path is "".
func (f *File) pathOf(title string, several bool) (string, error) {
	if !several {
		return "", nil
	}
	path := f.rename(strings.Trim(title, "/"), notInPath())
	if _, twice := f.Secrets[path]; twice {
		return "", fmt.Errorf("two secrets would have the path %s: import them one by one", path)
	}
	return path, nil
}

// rename replaces the characters that Hizo does not allow in a name, and adds a warning for the
// user.
func (f *File) rename(old string, unusable *regexp.Regexp) string {
	renamed := unusable.ReplaceAllString(old, "_")
	if renamed != old {
		f.Notes = append(f.Notes, fmt.Sprintf("%q gets the name %s", old, renamed))
	}
	return renamed
}
