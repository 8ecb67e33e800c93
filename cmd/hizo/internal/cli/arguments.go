package cli

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/name"
)

// The argument types in this file are validated during parsing. A mistyped name is therefore
// reported before a command reads a value, prompts or sends a request.

// SecretName is a command-line argument of the form VAULT/PATH.
type SecretName struct{ name.Resource }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *SecretName) UnmarshalText(text []byte) (err error) {
	if where, _, ok := strings.Cut(strings.TrimPrefix(string(text), name.Scheme), "#"); ok {
		return fmt.Errorf("%s is a reference, as jobs have them: write %s here, and the field with --field if the command takes one", text, where)
	}
	n.Resource, err = name.ParseResource(string(text))
	return err
}

// PipelineName is a command-line argument of the form VAULT/NAME.
type PipelineName struct{ name.PipelineName }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *PipelineName) UnmarshalText(text []byte) (err error) {
	n.PipelineName, err = name.ParsePipeline(string(text))
	return err
}

// LeaseRoleName is a command-line argument of the form VAULT/ROLE.
type LeaseRoleName struct{ name.LeaseRole }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *LeaseRoleName) UnmarshalText(text []byte) (err error) {
	n.LeaseRole, err = name.ParseLeaseRole(string(text))
	return err
}

// UpstreamName is a command-line argument of the form VAULT/NAME.
type UpstreamName struct{ name.Upstream }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *UpstreamName) UnmarshalText(text []byte) (err error) {
	n.Upstream, err = name.ParseUpstream(string(text))
	return err
}

// VaultPrefix is a command-line argument of the form VAULT or VAULT/PREFIX.
type VaultPrefix struct{ Text, Vault, Prefix string }

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *VaultPrefix) UnmarshalText(text []byte) error {
	p.Text = string(text)
	p.Vault, p.Prefix, _ = strings.Cut(p.Text, "/")
	_, err := name.Vault(p.Vault)
	return err
}

// ParseOptions parses the --option flags: NAME=VALUE, or NAME=@FILE for a file's content. If a name
// is repeated, the last value wins.
func ParseOptions(list []string) (map[string]string, error) {
	out := make(map[string]string, len(list))
	for _, text := range list {
		option, value, ok := strings.Cut(text, "=")
		if !ok || option == "" {
			return nil, fmt.Errorf("--option %s: write NAME=VALUE or NAME=@FILE", option)
		}
		if file, is := strings.CutPrefix(value, "@"); is {
			content, err := ReadFile(file, MaxInput)
			if err != nil {
				return nil, fmt.Errorf("--option %s: %w", option, err)
			}
			value = string(content)
		}
		out[option] = value
	}
	return out, nil
}

// PageSize returns the page size for the next list request, given the value of --limit and the
// number of items fetched so far. It returns 0, which selects the server's default, if there is no
// limit.
func PageSize(limit, have int) uint32 {
	if limit <= 0 {
		return 0
	}
	return uint32(min(limit-have, 1000))
}
