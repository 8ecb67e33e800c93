package request

import (
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

// OnIssuer returns the authorization subject for an action on an issuer.
func OnIssuer(action policy.Action, n string) gate.Subject {
	return gate.Subject{Action: action, Resource: policy.System(), Name: "issuer/" + n}
}

// OnBinding returns the authorization subject for an action on the claim binding VAULT/NAME.
func OnBinding(action policy.Action, n string) gate.Subject {
	return gate.Subject{Action: action, Resource: policy.Vault(name.VaultOf(n)), Name: "binding/" + n}
}

// OnVaults returns the authorization subject for a list call on one vault, or on all of the
// caller's vaults if `vault` is "". After authorization, gate.Result.Vaults returns the vaults to
// include in the list.
func OnVaults(action policy.Action, vault string) (gate.Subject, error) {
	if _, err := name.Vault(vault); err != nil && vault != "" {
		return gate.Subject{}, err
	}
	return gate.OnVault(action, vault), nil
}

// OnPipeline returns the authorization subject for an action on a pipeline.
func OnPipeline(action policy.Action, p name.PipelineName, detail string) gate.Subject {
	return gate.Subject{Action: action, Resource: policy.Pipeline(p.Vault, p.Name), Name: p.String(), Detail: detail}
}

// OnPolicy returns the authorization subject for an action on a policy.
func OnPolicy(action policy.Action, n string) gate.Subject {
	return gate.Subject{Action: action, Resource: policy.System(), Name: "policy/" + n}
}

// OnSecret returns the authorization subject for an action on a secret.
func OnSecret(action policy.Action, vault, path string) (gate.Subject, error) {
	if _, err := name.Vault(vault); err != nil {
		return gate.Subject{}, err
	}
	if _, err := name.Path(path); err != nil {
		return gate.Subject{}, err
	}
	return gate.Subject{Action: action, Resource: policy.Secret(vault, path), Name: vault + "/" + path}, nil
}

// OnSSOAccount returns the authorization subjects for unbinding a user's single sign-on account.
func OnSSOAccount(p name.Principal) []gate.Subject {
	return []gate.Subject{{
		Action: policy.BindingDelete, Resource: policy.System(), Name: p.String(), Detail: "account for single sign-on",
	}}
}

// OnUpstream returns the authorization subject for an action on an upstream.
func OnUpstream(action policy.Action, n name.Upstream) gate.Subject {
	return gate.Subject{Action: action, Resource: policy.Upstream(n.Vault, n.Name), Name: n.String()}
}
