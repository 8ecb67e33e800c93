// Package version implements `hizo version`, which prints the version and commit.
package version

import (
	"fmt"
	"runtime"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/internal/about"
)

// Cmd is `hizo version`.
type Cmd struct{}

func (Cmd) Run(s *cli.Session) error {
	v := struct {
		Version string `json:"version"`
		Commit  string `json:"commit"`
		Go      string `json:"go"`
		System  string `json:"system"`
	}{about.Version(), about.Commit(), runtime.Version(), runtime.GOOS + "/" + runtime.GOARCH}
	if s.Flags.Format == "table" {
		_, err := fmt.Fprintf(s.Stdout, "hizo %s (%s, %s)\n", about.Build(), v.Go, v.System)
		return err
	}
	return s.ShowValue(v, cli.Table{})
}
