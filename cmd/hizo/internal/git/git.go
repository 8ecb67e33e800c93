// Package git runs the git program on repositories that are not trusted. A repository's own
// configuration can name programs for git to run, so all callers must use Command.
package git

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"time"

	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Timeout is for commands that should be quick. No option stops git from waiting for a pipe that
// the repository has in place of a file.
const Timeout = 30 * time.Second

// Command returns a read-only git command for the repository of dir. It runs no program that the
// configuration names, fetches nothing, and gets none of Hizo's credentials.
func Command(ctx context.Context, dir, subcommand string, args ...string) *exec.Cmd {
	all := []string{"-C", dir, "--no-pager", "--no-replace-objects", "--no-optional-locks", "--literal-pathspecs"}
	for _, setting := range []string{
		"core.fsmonitor=false", "core.hooksPath=/dev/null", "core.attributesFile=/dev/null",
		"log.showSignature=false", "log.mailmap=false",
		"log.diffMerges=separate", // "remerge" runs merge drivers
	} {
		all = append(all, "-c", setting)
	}
	all = append(all, subcommand)
	if subcommand == "log" || subcommand == "diff" {
		all = append(all, "--no-ext-diff", "--no-textconv", "--no-color", "--submodule=short", "-O/dev/null")
	}
	cmd := exec.CommandContext(ctx, "git", slices.Concat(all, args)...)
	// Older versions of git ignore GIT_NO_LAZY_FETCH. GIT_ALLOW_PROTOCOL overrides protocol.*.allow.
	cmd.Env = append(values.WithoutCredentials(os.Environ(), false),
		"GIT_NO_LAZY_FETCH=1", "GIT_ALLOW_PROTOCOL=", "LC_ALL=C")
	return cmd
}
