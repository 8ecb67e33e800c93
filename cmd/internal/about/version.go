// Package about describes a program: its version, its commit and its man page.
package about

import (
	"runtime/debug"
	"strings"
)

// The linker sets these for a release (deploy/release/build.sh), because Go's own build information
// differs between clones of one commit.
var release, commit string

// Version returns the name of the release, or else the version that Go derived from the repository,
// or else "devel".
func Version() string {
	if release != "" {
		return release
	}
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" && info.Main.Version != "(devel)" {
		return info.Main.Version
	}
	return "devel"
}

// Commit returns the first 12 digits of the commit that the program was built from, or "" if that
// is not known.
func Commit() string {
	id := commit
	if info, ok := debug.ReadBuildInfo(); ok && id == "" {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				id = s.Value
			}
		}
	}
	return id[:min(12, len(id))]
}

// Build returns the version, followed by the commit unless the version contains it.
func Build() string {
	if strings.Contains(Version(), Commit()) {
		return Version()
	}
	return Version() + " " + Commit()
}
