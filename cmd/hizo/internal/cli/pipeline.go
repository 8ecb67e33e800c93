package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

// VariableText describes the source of a pipeline variable's value. For an encrypted variable it
// returns a short summary instead of the long ciphertext.
func VariableText(v *hizov1.PipelineVariable) string {
	switch {
	case v.GetReference() != "":
		return v.GetReference()
	case v.GetEncrypted() == "":
		return "encrypted"
	}
	encrypted, err := encryptedvar.Parse(v.GetEncrypted())
	if err != nil {
		return "encrypted, stored in the pipeline, malformed"
	}
	return fmt.Sprintf("encrypted, stored in the pipeline, key %x, expires %s", encrypted.KeyID,
		FormatTime(encrypted.Expires))
}

// ListAllPipelines returns all pipelines of a vault, or of all vaults if vault is empty.
func ListAllPipelines(ctx context.Context, cl *client.Client, vault string) (*hizov1.ListPipelinesResponse, error) {
	all := &hizov1.ListPipelinesResponse{}
	for after := ""; ; {
		page, err := cl.Pipelines().ListPipelines(ctx, &hizov1.ListPipelinesRequest{Vault: vault, After: after})
		if err != nil {
			return nil, err
		}
		all.Items = append(all.Items, page.GetItems()...)
		if !page.GetMore() || len(page.GetItems()) == 0 {
			return all, nil
		}
		last := page.GetItems()[len(page.GetItems())-1]
		after = last.GetVault() + "/" + last.GetName()
	}
}

// ParsePipelineVariable parses an argument of the form NAME=REFERENCE, NAME=encrypted (the literal
// word) or NAME=hizo:v1:…. It rejects any other value. The error does not quote the rejected value,
// which may be a secret.
func ParsePipelineVariable(arg string) (*hizov1.PipelineVariable, error) {
	if name.IsAllFields(arg) {
		return &hizov1.PipelineVariable{Name: name.AllFields, Reference: arg}, nil
	}
	n, value, ok := strings.Cut(arg, "=")
	if !ok {
		return nil, errors.New(
			"write a variable as NAME=hizo://VAULT/PATH#FIELD, NAME=encrypted, NAME=hizo:v1:… or NAME=@FILE")
	}
	if _, err := name.Variable(n); err != nil {
		return nil, err
	}
	if path, ok := strings.CutPrefix(value, "@"); ok {
		text, err := ReadFile(path, int64(encryptedvar.MaxText+2))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", n, err)
		}
		value = string(TrimNewline(text))
	}
	v := &hizov1.PipelineVariable{Name: n}
	switch scheme, _, isReference := strings.Cut(value, "://"); {
	case value == "encrypted":
	case encryptedvar.Is(value):
		if _, err := encryptedvar.Parse(value); err != nil {
			return nil, fmt.Errorf("%s: %w", n, err)
		}
		v.Encrypted = value
	case isReference && strings.HasPrefix(scheme, "hizo"), name.IsComposition(value):
		v.Reference = value
	default:
		return nil, fmt.Errorf("the value of %s is neither a reference (hizo://VAULT/PATH#FIELD), nor an encrypted variable, nor the word \"encrypted\": encrypt a plain value with `hizo pipeline encrypt`, or store it with `hizo secret put`", n)
	}
	return v, nil
}
