// Package account reads and changes the credentials of users: password hashes, passkeys, one-time
// links, client certificates and access tokens. The login services share it with the services that
// manage identities and the cluster.
package account
