package main

import (
	"flag"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/cmd/internal/pagetest"
	"github.com/hizo/hizo/crypto/testenv"
)

var update = flag.Bool("update", false, "rewrite docs/reference/cli-hizod.md")

// The CLI reference page must match the program's commands and flags.
func TestManual(t *testing.T) {
	const page = "cli-hizod.md"
	pages := pagetest.Reference(kong.Must(&cli{}, kong.Name("hizod")).Model.Node,
		func(*kong.Node) string { return page })
	testenv.CheckPage(t, "../../docs/reference/"+page, pages[page], *update)
}

func TestPagesShowExistingCommands(t *testing.T) {
	pagetest.CheckAll(t, "../..", kong.Must(&cli{}, kong.Name("hizod")).Model.Node)
}
