// Package cli holds the code that all hizo commands share: the session with its global flags and
// client, argument types, prompts, output formats and exit codes.
package cli
