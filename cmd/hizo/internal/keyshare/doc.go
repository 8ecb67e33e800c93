// Package keyshare reads the key holders' shares of the unseal key, and the age keys that protect
// them.
package keyshare
