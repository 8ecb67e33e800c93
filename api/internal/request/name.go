package request

import (
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/name"
)

// ParseUser validates the name of a user.
func ParseUser(n string) (name.Principal, error) {
	_, err := name.User(n)
	return name.Principal{Kind: name.KindUser, Name: n}, err
}

// ParseWorkload validates the name of a workload.
func ParseWorkload(n string) (name.Principal, error) {
	_, err := name.Workload(n)
	return name.Principal{Kind: name.KindWorkload, Name: n}, err
}

// ParsePipeline validates the name of a pipeline.
func ParsePipeline(vault, pipeline string) (name.PipelineName, error) {
	if _, err := name.Vault(vault); err != nil {
		return name.PipelineName{}, err
	}
	_, err := name.Pipeline(pipeline)
	return name.PipelineName{Vault: vault, Name: pipeline}, err
}

// PipelineNotFound returns the error for a pipeline that does not exist.
func PipelineNotFound(p name.PipelineName) error {
	return apierror.NotFound("pipeline %s not found: create it with `hizo pipeline create`", p)
}

// FieldNotFound returns the error for a secret that does not have the given field.
func FieldNotFound(secret, field string) error {
	return apierror.NotFound("%s has no field %s", secret, field)
}

// ParseUpstream validates the name of an upstream.
func ParseUpstream(vault, upstream string) (name.Upstream, error) {
	return name.ParseUpstream(vault + "/" + upstream)
}

// UpstreamNotFound returns the error for an upstream that does not exist.
func UpstreamNotFound(n name.Upstream) error {
	return apierror.NotFound(
		"upstream %s not found: check the spelling, or ask a SecurityEngineer for `hizo upstream put`", n)
}

// ParseOwnWorkload validates the name of a workload that must belong to the given vault. It accepts
// NAME, VAULT/NAME and workload/VAULT/NAME.
func ParseOwnWorkload(vault, n string) (name.Principal, error) {
	if rest, ok := strings.CutPrefix(n, "workload/"); ok && (vault != "workload" || strings.Contains(rest, "/")) {
		n = rest
	}
	if !strings.Contains(n, "/") {
		n = vault + "/" + n
	}
	p, err := ParseWorkload(n)
	if err == nil && p.Vault() != vault {
		err = apierror.Invalid("workload", "%s is not in the vault %s: create a workload there, and use `hizo vault share add` for what it needs from other vaults",
			p, vault)
	}
	return p, err
}
