package cli

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/lazyregexp"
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

// WorkloadName is a command-line argument that names a workload. Users may write VAULT/NAME or
// workload/VAULT/NAME. The stored value is always VAULT/NAME.
type WorkloadName string

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *WorkloadName) UnmarshalText(text []byte) error {
	workload := string(text)
	if rest, ok := strings.CutPrefix(workload, "workload/"); ok && strings.Contains(rest, "/") {
		workload = rest
	}
	workload, err := name.Workload(workload)
	*n = WorkloadName(workload)
	return err
}

// Principal returns workload/VAULT/NAME.
func (n WorkloadName) Principal() string { return "workload/" + string(n) }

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

// ParseOptions parses the --option flags. Each has the form NAME=VALUE, or NAME=@FILE to read the
// value from a file. If a name is repeated, the last value wins. Each value is checked with
// CheckRecordedURL.
func (s *Session) ParseOptions(list []string) (map[string]string, error) {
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
		if err := s.CheckRecordedURL("option "+option, value); err != nil {
			return nil, err
		}
		out[option] = value
	}
	return out, nil
}

// keyParameter matches the names of URL query parameters that suggest a credential. It includes
// "code", which is what Azure Functions call their key parameter.
var keyParameter = lazyregexp.New(
	`(?i)^[\w.-]*(key|token|secret|pass|pwd|auth|credential|jwt|bearer|signature)[\w.-]*$|^(sig|code)$`)

// CheckRecordedURL warns if value is a URL with a query parameter that looks like a credential.
// Call it before sending a setting that the cluster stores unencrypted and writes to the audit log.
// At a terminal, it also asks for confirmation, and returns an error if the user declines. `what`
// names the setting.
func (s *Session) CheckRecordedURL(what, value string) error {
	base, query, _ := strings.Cut(strings.TrimSpace(value), "?")
	if !strings.Contains(base, "://") {
		return nil
	}
	for pair := range strings.FieldsFuncSeq(query, func(r rune) bool { return r == '&' || r == ';' }) {
		escaped, content, _ := strings.Cut(pair, "=")
		if parameter, _ := url.QueryUnescape(escaped); content != "" && keyParameter().MatchString(parameter) {
			s.Note("warning: %s: the URL's parameter %.64s looks like a credential. Settings are not secret, and the audit log keeps them. An audit sink takes a key with --option auth=query:NAME --credential-file FILE", what, parameter)
			return s.Confirm("Send this URL to the cluster?", !s.Interactive())
		}
	}
	return nil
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
