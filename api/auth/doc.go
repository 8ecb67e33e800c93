// Package auth generates and verifies credentials: passwords, tokens and secret IDs. It also limits
// concurrent password checks.
//
// The package itself stores nothing. The cluster stores tokens only as hashes, and passwords only
// as encrypted argon2id hashes.
package auth
