package secretfile

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

const kubernetes = "Kubernetes"

// manifest is a Kubernetes object, or a list of objects.
type manifest struct {
	Kind             string
	Metadata         struct{ Name, Namespace scalarText }
	Items            []json.RawMessage
	Data, StringData json.RawMessage
	Spec             json.RawMessage
}

// scalarText decodes any JSON scalar as text. A number or a boolean keeps its literal spelling, and
// null becomes "".
type scalarText string

func (t *scalarText) UnmarshalJSON(raw []byte) error {
	if strings.ContainsRune(`"n{[`, rune(raw[0])) {
		return json.Unmarshal(raw, (*string)(t))
	}
	*t = scalarText(raw)
	return nil
}

func isManifest(doc []byte) bool { return has(doc, "apiVersion", "kind") }

// kubernetes parses Kubernetes Secret manifests. If there are several Secrets, each is stored under
// its name as the path. Objects that are unrelated to secrets are skipped.
func (f *File) kubernetes(docs []json.RawMessage, src Source) error {
	var secrets []manifest
	for i := 0; i < len(docs); i++ {
		var m manifest
		if err := decode(docs[i], &m); err != nil {
			return err
		}
		switch {
		case strings.HasSuffix(m.Kind, "List"):
			docs = append(docs, m.Items...)
		// The API server leaves the kind out of the items of a SecretList.
		case m.Kind == "Secret", m.Kind == "" && m.Metadata.Name != "":
			secrets = append(secrets, m)
		// SealedSecret, ExternalSecret, SopsSecret, VaultStaticSecret, InfisicalSecret and so on
		case strings.HasSuffix(m.Kind, "Secret"), m.Kind == "SecretProviderClass", m.Kind == "OnePasswordItem":
			return src.reject("the "+m.Kind+" holds ciphertext or references, from which the cluster makes a Secret",
				m.getSecret())
		case m.Kind != "":
			f.Notes = append(f.Notes, fmt.Sprintf("the %s %q is not a Secret and is skipped", m.Kind, m.Metadata.Name))
		case string(docs[i]) != "null":
			return errors.New("the file mixes Kubernetes objects with other documents: import them one by one")
		}
	}
	if len(secrets) == 0 {
		return errors.New("the file has Kubernetes objects, but no Secret: " +
			"to store it as a whole, use `hizo secret set VAULT/PATH FIELD=@FILE`")
	}
	for _, m := range secrets {
		path, err := f.pathOf(string(m.Metadata.Name), len(secrets) > 1)
		if err != nil {
			return err
		}
		if err := f.kubernetesSecret(path, m); err != nil {
			return err
		}
	}
	return nil
}

// kubernetesSecret adds the values of a Secret. As in Kubernetes, stringData overrides data.
func (f *File) kubernetesSecret(path string, m manifest) error {
	var data, stringData map[string]scalarText
	if m.Data != nil && decode(m.Data, &data) != nil ||
		m.StringData != nil && decode(m.StringData, &stringData) != nil {
		return fmt.Errorf("a value of the Secret %q is not a string: put it in quotes", m.Metadata.Name)
	}
	fields := map[string][]byte{}
	for key, text := range data {
		value, err := base64.StdEncoding.DecodeString(string(text))
		if err != nil {
			return fmt.Errorf("the value of %q in data is not base64: encode it, or move it to stringData", key)
		}
		fields[key] = value
	}
	for key, text := range stringData {
		fields[key] = []byte(text)
	}
	if len(fields) == 0 {
		f.Notes = append(f.Notes, fmt.Sprintf("the Secret %q has no values and is skipped", m.Metadata.Name))
	}
	var err error
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		err = cmp.Or(err, f.add(path, key, fields[key], false))
	}
	return err
}

// getSecret returns a command that prints the Kubernetes Secret that a Kubernetes operator
// generates from m.
func (m manifest) getSecret() string {
	type named struct{ Name, SecretName scalarText }
	var spec struct {
		Target, Destination, ManagedSecret, ManagedSecretReference named
		SecretTemplates, SecretObjects                             []named
	}
	_ = json.Unmarshal(m.Spec, &spec) // without these settings, the Secret has the object's name
	var name scalarText
	for _, n := range slices.Concat(spec.SecretTemplates, spec.SecretObjects,
		[]named{spec.Target, spec.Destination, spec.ManagedSecret, spec.ManagedSecretReference}) {
		name = cmp.Or(name, n.SecretName, n.Name)
	}
	command := "kubectl get secret " + shellWord(string(cmp.Or(name, m.Metadata.Name, "NAME")))
	if m.Metadata.Namespace != "" {
		command += " -n " + shellWord(string(m.Metadata.Namespace))
	}
	return command + " -o yaml"
}
