// Package about describes a program: its version, its commit and its man page.
package about

import (
	"runtime/debug"
	"strings"
)

// The `release` and `commit` variables are set by the linker in release builds
// (deploy/release/build.sh). Go's build information is not used for releases, because it can differ
// between two clones of the same commit.
var release, commit string

// Version returns the name of the release. Outside release builds, it returns the module version
// from Go's build information, or "devel" if there is none.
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

// Build returns the version followed by the commit. If the version already contains the commit,
// Build returns only the version.
func Build() string {
	if strings.Contains(Version(), Commit()) {
		return Version()
	}
	return Version() + " " + Commit()
}
