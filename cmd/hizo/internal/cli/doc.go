// Package cli is what all commands of hizo share: the session with its global flags and client,
// argument types, prompts, output formats and exit codes.
package cli
