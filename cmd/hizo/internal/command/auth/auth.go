// Package auth implements `hizo auth`, which manages single sign-on, issuers and bindings,
// client certificates, tokens and ID tokens.
package auth

// Cmd is `hizo auth`.
type Cmd struct {
	SSO     ssoCmd     `cmd:"" name:"sso" help:"Configure single sign-on for users."`
	Issuer  issuerCmd  `cmd:"" help:"Manage the identity providers that are trusted to authenticate workloads."`
	Binding bindingCmd `cmd:"" help:"Map OIDC or SPIFFE identities to workloads."`
	Cert    certCmd    `cmd:"" help:"Issue client certificates."`
	Token   tokenCmd   `cmd:"" help:"Renew your token, or revoke the tokens of an identity."`
	IDToken idTokenCmd `cmd:"" name:"id-token" help:"Issue OIDC ID tokens to jobs, for cloud access without stored keys."`
}
