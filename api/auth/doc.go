// Package auth generates and verifies credentials: passwords, tokens and secret IDs. It also limits
// concurrent password checks.
//
// It stores nothing. The cluster stores only the hash of a token, and an encrypted argon2id hash of
// a password.
package auth
