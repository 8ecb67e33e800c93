package main

import (
	"fmt"
	"runtime"

	"github.com/hizo/hizo/cmd/internal/about"
)

type versionCmd struct{}

func (versionCmd) Run(s *session) error {
	v := struct {
		Version string `json:"version"`
		Commit  string `json:"commit"`
		Go      string `json:"go"`
		System  string `json:"system"`
	}{about.Version(), about.Commit(), runtime.Version(), runtime.GOOS + "/" + runtime.GOARCH}
	if s.g.Format == "table" {
		_, err := fmt.Fprintf(s.stdout, "hizo %s (%s, %s)\n", about.Build(), v.Go, v.System)
		return err
	}
	return s.showValue(v, table{})
}
