package main

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/name"
)

// The types of this file are arguments that the command line library checks while it parses. A mistyped name is
// therefore reported before a command reads a value, asks a question or sends anything.

// secretName is an argument VAULT/PATH.
type secretName struct{ name.Resource }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *secretName) UnmarshalText(text []byte) (err error) {
	if where, _, ok := strings.Cut(strings.TrimPrefix(string(text), name.Scheme), "#"); ok {
		return fmt.Errorf("%s is a reference, as jobs have them: write %s here, and the field with --field if the command takes one", text, where)
	}
	n.Resource, err = name.ParseResource(string(text))
	return err
}

// pipelineName is an argument VAULT/NAME.
type pipelineName struct{ name.PipelineName }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *pipelineName) UnmarshalText(text []byte) (err error) {
	n.PipelineName, err = name.ParsePipeline(string(text))
	return err
}

// leaseRoleName is an argument VAULT/ROLE.
type leaseRoleName struct{ name.LeaseRole }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *leaseRoleName) UnmarshalText(text []byte) (err error) {
	n.LeaseRole, err = name.ParseLeaseRole(string(text))
	return err
}

// upstreamName is an argument VAULT/NAME.
type upstreamName struct{ name.Upstream }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *upstreamName) UnmarshalText(text []byte) (err error) {
	n.Upstream, err = name.ParseUpstream(string(text))
	return err
}

// vaultPrefix is an argument VAULT or VAULT/PREFIX.
type vaultPrefix struct{ text, vault, prefix string }

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *vaultPrefix) UnmarshalText(text []byte) error {
	p.text = string(text)
	p.vault, p.prefix, _ = strings.Cut(p.text, "/")
	_, err := name.Vault(p.vault)
	return err
}

// parseOptions reads the values of --option: NAME=VALUE, or NAME=@FILE for a file's content. The last one of a name wins.
func parseOptions(list []string) (map[string]string, error) {
	out := make(map[string]string, len(list))
	for _, text := range list {
		option, value, ok := strings.Cut(text, "=")
		if !ok || option == "" {
			return nil, fmt.Errorf("--option %s: write NAME=VALUE or NAME=@FILE", option)
		}
		if file, is := strings.CutPrefix(value, "@"); is {
			content, err := readFile(file, maxInput)
			if err != nil {
				return nil, fmt.Errorf("--option %s: %w", option, err)
			}
			value = string(content)
		}
		out[option] = value
	}
	return out, nil
}
