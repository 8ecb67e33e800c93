// Package keyshare reads the operators' shares of the unseal key, and the age keys that protect them.
package keyshare
